"""Imports the configured definitions file at start-up, or checks it without starting."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Final

from amqbroker import log
from amqbroker.config import Config
from amqbroker.core.apply_config import warn_of_nobody
from amqbroker.core.broker import Broker
from amqbroker.management.definitions.export import counted, read_document
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.node import Node
from amqbroker.store.journal import Journal

# Of many mistakes or notes, how many are lines of an error or of the log.
LINES_MAX: Final = 100


class DefinitionsError(Exception):
    """A file of definitions cannot be used; every reason is a line."""


def import_file(broker: Broker, file: str) -> None:
    """Import a file before the broker serves. Raises DefinitionsError."""
    work = DefinitionsImport(broker, read_definitions(file))
    for _ in work.check():
        pass
    if not work.problems:
        for _ in work.apply():
            pass
    wrong = work.problems + work.failures
    if wrong:
        raise DefinitionsError("\n".join(f"{file}: {line}" for line in shortened(wrong)))
    report(broker, work)
    warn_of_nobody(broker)


def check_file(config: Config) -> tuple[list[str], list[str]]:
    """Check the file of definitions that a configuration names. The first list has its mistakes,
    the second one has the settings that would not be honoured. The check is that of a folder's
    first start."""
    file = config.definitions.file
    try:
        document = read_definitions(file)
    except DefinitionsError as error:
        return [str(error)], []
    node = Node(config, Journal(), None, Random(0), 0.0)
    work = DefinitionsImport(node.broker, document)
    for _ in work.check():
        pass
    return (
        [f"{file}: {line}" for line in shortened(work.problems)],
        [f"{file}: {line}" for line in shortened(work.notes) + shortened(work.losses)],
    )


def read_definitions(file: str) -> dict[str, object]:
    """The document in a file. Raises DefinitionsError."""
    try:
        return read_document(Path(file).read_bytes())
    except OSError as error:
        raise DefinitionsError(f"{file}: cannot be read: {error.strerror}") from None
    except ValueError as error:
        raise DefinitionsError(f"{file}: {error}") from None


def report(broker: Broker, work: DefinitionsImport) -> None:
    """Log the definitions that were imported, and those that were not honoured."""
    broker.log(log.INFO, f"definitions imported: {counted(work.counts) or 'nothing new'}")
    for note in shortened(work.notes) + shortened(work.losses):
        broker.log(log.WARNING, f"definitions: {note}")


def shortened(lines: list[str]) -> list[str]:
    """The first of many lines, and how many more there are."""
    if len(lines) <= LINES_MAX:
        return lines
    return [*lines[:LINES_MAX], f"and {len(lines) - LINES_MAX} more"]
