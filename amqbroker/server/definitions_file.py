"""Imports the configured definitions file at start-up, or checks it without starting."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Final

from amqbroker.config import Config
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import override_imported_users, warn_if_no_users
from amqbroker.management.definitions.export import format_counts, read_document
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.definitions.topology import SKIPPED_WITH_BINDINGS
from amqbroker.node import Node
from amqbroker.runtime import log
from amqbroker.store.journal.journal import Journal

# The maximum number of errors or warnings to list. Further ones are only counted.
LINES_MAX: Final = 100


class DefinitionsError(Exception):
    """The definitions file cannot be used. The message has one line per problem."""


def import_file(broker: Broker, file: str) -> None:
    """Import a definitions file before clients are accepted. Raises DefinitionsError."""
    importer = _checked_import(broker, read_definitions(file))
    if not importer.problems:
        for _ in importer.apply():
            pass
    errors = importer.problems + importer.failures
    if errors:
        raise DefinitionsError("\n".join(f"{file}: {line}" for line in truncate_lines(errors)))
    if broker.cluster is None:
        override_imported_users(broker)
    log_import(broker, importer, event="import_definitions")
    warn_if_no_users(broker)


def check_file(config: Config) -> tuple[list[str], list[str]]:
    """Check the configured definitions file as if it were imported into an empty broker.

    Return the errors, and warnings about settings that would be ignored.
    """
    file = config.definitions.file
    try:
        document = read_definitions(file)
    except DefinitionsError as error:
        return [str(error)], []
    node = Node(config, Journal(), None, Random(0), 0.0)
    importer = _checked_import(node.broker, document)
    return (
        [f"{file}: {line}" for line in truncate_lines(importer.problems)],
        [
            f"{file}: {line}"
            for line in truncate_lines(importer.notes) + truncate_lines(importer.losses)
        ],
    )


def find_omissions(config: Config) -> list[str]:
    """Return the unsupported parts of the file that affect messages. Raises DefinitionsError."""
    file = config.definitions.file
    node = Node(config, Journal(), None, Random(0), 0.0)
    importer = _checked_import(node.broker, read_definitions(file))
    skipped = [note for note in importer.notes if note.endswith(SKIPPED_WITH_BINDINGS)]
    return [f"{file}: {line}" for line in truncate_lines(skipped + importer.losses)]


def _checked_import(broker: Broker, document: dict[str, object]) -> DefinitionsImport:
    skip_links = not broker.config.definitions.import_links
    importer = DefinitionsImport(broker, document, skip_links=skip_links, at_start=True)
    for _ in importer.check():
        pass
    return importer


def read_definitions(file: str) -> dict[str, object]:
    """Read and parse a definitions file. Raises DefinitionsError."""
    try:
        return read_document(Path(file).read_bytes())
    except OSError as error:
        raise DefinitionsError(f"{file}: cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise DefinitionsError(f"{file}: {error}") from None


def log_import(broker: Broker, importer: DefinitionsImport, **fields: object) -> None:
    """Log an import's summary with `fields`, and a warning per failure or ignored setting."""
    imported = format_counts(importer.counts) or "nothing new"
    broker.log(log.INFO, f"definitions imported: {imported}", **fields)
    for failure in truncate_lines(importer.failures):
        broker.log(log.WARNING, f"definitions: not imported: {failure}")
    for note in truncate_lines(importer.notes) + truncate_lines(importer.losses):
        broker.log(log.WARNING, f"definitions: {note}")


def truncate_lines(lines: list[str]) -> list[str]:
    """Truncate the list to LINES_MAX lines, followed by a count of the omitted lines."""
    if len(lines) <= LINES_MAX:
        return lines
    return [*lines[:LINES_MAX], f"and {len(lines) - LINES_MAX} more"]
