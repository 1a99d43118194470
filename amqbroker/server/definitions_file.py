"""Imports the configured definitions at start-up, or checks them without starting."""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from random import Random
from typing import Any, Final

from amqbroker import presence
from amqbroker.config import Config
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import override_imported_users, warn_if_no_users
from amqbroker.management.definitions.export import format_counts
from amqbroker.management.definitions.files import read_document
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.definitions.topology import SKIPPED_WITH_BINDINGS
from amqbroker.node import Node
from amqbroker.runtime import log
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.local_records import local_key, write_local_record
from amqbroker.text.spelling import did_you_mean

# The maximum number of errors or warnings to list. Further ones are only counted.
LINES_MAX: Final = 100
_DIGEST_RECORD: Final = "imported-definitions"


class DefinitionsError(Exception):
    """The definitions file cannot be used. The message has one line per problem."""


def import_file(broker: Broker, path: str) -> None:
    """Import a file or a directory before clients are accepted. Raises DefinitionsError."""
    digest = None
    if broker.config.definitions.skip_if_unchanged:
        digest = sha256(repr([*map(read_definitions, _files(path))]).encode()).digest()
    if digest is None or digest != broker.journal.definitions.get(local_key(_DIGEST_RECORD)):
        for _, importer in _imports(broker, path, is_trial=False):
            log_import(broker, importer, event="import_definitions")
        write_local_record(broker.journal, _DIGEST_RECORD, digest)
    if broker.cluster is None:
        override_imported_users(broker)
    warn_if_no_users(broker)


def check_file(config: Config) -> tuple[list[str], list[str]]:
    """Check the configured definitions as if they were imported into an empty broker.

    Return the errors, and warnings about settings that would be ignored.
    """
    broker = Node(config, Journal(), None, Random(0), 0.0).broker
    warnings: list[str] = []
    try:
        for file, importer in _imports(broker, config.definitions.file, is_trial=True):
            warnings += _cite(file, importer.notes) + _cite(file, importer.losses)
    except DefinitionsError as error:
        return str(error).splitlines(), warnings
    return [], warnings


def find_omissions(config: Config) -> Iterator[str]:
    """Yield the unsupported definitions that affect messages. Raises DefinitionsError."""
    broker = Node(config, Journal(), None, Random(0), 0.0).broker
    for file, importer in _imports(broker, config.definitions.file, is_trial=True):
        skipped = [x for x in importer.notes if x.endswith(SKIPPED_WITH_BINDINGS)]
        yield from _cite(file, skipped + importer.losses)


def _files(path: str) -> list[str]:
    try:
        # Kubernetes keeps the data of a mounted directory in hidden entries.
        return sorted(
            str(x) for x in Path(path).iterdir() if x.name[0] != "." and not presence.is_dir(x)
        )
    except OSError:
        return [path]


def _imports(broker: Broker, path: str, is_trial: bool) -> Iterator[tuple[str, DefinitionsImport]]:
    """Import each file. A trial only checks the last, on which no other file depends."""
    vhosts = {*broker.vhosts, broker.config.first_start.vhost}
    files, skip_links = _files(path), not broker.config.definitions.import_links
    for file in files:
        document = read_definitions(file)
        importer = DefinitionsImport(broker, document, skip_links=skip_links, at_start=True)
        for _ in importer.check():
            pass
        if not importer.problems and not (is_trial and file == files[-1]):
            for _ in importer.apply():
                pass
        if errors := importer.problems + importer.failures:
            raise DefinitionsError("\n".join(_cite(file, errors)))
        vhosts.update(importer.vhosts())
        yield file, importer
    _check_configured_permissions(broker.config, vhosts)


def _check_configured_permissions(config: Config, vhosts: set[str]) -> None:
    """Raise DefinitionsError if a configured user has permissions in an unknown virtual host."""
    errors = [
        f"users[{index}].{key}: unknown virtual host {name!r}, which neither vhosts nor "
        f"{config.definitions.file} declares{did_you_mean(name, sorted(vhosts))}"
        for index, user in enumerate(config.users)
        for key in ("permissions", "topic_permissions")
        for name in getattr(user, key)
        if name not in vhosts
    ]
    if errors:
        raise DefinitionsError("\n".join(errors))


def _cite(file: str, lines: list[str]) -> list[str]:
    return [f"{file}: {line}" for line in truncate_lines(lines)]


def read_definitions(file: str) -> dict[str, Any]:
    """Read and parse a definitions file. Raises DefinitionsError."""
    try:
        with open(file, "rb") as stream:
            return read_document(stream)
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
