"""Finds the edits of this node's configuration file, and has the controller apply them.

management/access/file_edits.py has the rule. The node keeps the fields that it last read in a local
record, so an edit that precedes a restart counts too. Without that record, the file with which the
node has started counts as unedited.
"""

import json
import logging
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, cast, final

import anyio
import anyio.to_thread

from amqbroker.auth.passwords import hash_password, verify
from amqbroker.auth.users import ADMINISTRATOR
from amqbroker.cluster.membership.election import Election
from amqbroker.commands.registry import Commands, On, Result
from amqbroker.config import Config
from amqbroker.config.hashes import is_argon2
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.apply_config import GUEST, cluster_salt, configured_definitions
from amqbroker.core.events.audit import BROKER, Event
from amqbroker.core.resources.alarms import Condition
from amqbroker.management.access import file_edits
from amqbroker.management.access.file_edits import PASSWORD, USER, Fields, Positions
from amqbroker.management.access.users import check_hash_supported
from amqbroker.management.errors import ManagementError
from amqbroker.management.findings import kinds
from amqbroker.server.loop.runner import Runner
from amqbroker.store.journal.local_records import local_key, write_local_record
from amqbroker.wire.tables import decode_table

RECORD_NAME: Final = "file"
RETRY_S: Final = 2.0
CONTROLLER_TIMEOUT_S: Final = 15.0
RECORD_TIMEOUT_S: Final = 5.0
CACHED_HASHES_MAX: Final = 4096

logger = logging.getLogger("amqbroker.cluster")


@final
class FileDefinitions:
    """The users and virtual hosts in a cluster node's file."""

    def __init__(self, runner: Runner, commands: Commands, election: Election) -> None:
        self._runner = runner
        self._broker = runner.node.broker
        self._commands = commands
        self._election = election
        self._first_config = self._broker.config
        self._lock = anyio.Lock()
        self._hash = lru_cache(CACHED_HASHES_MAX)(hash_password)
        self._verify = lru_cache(CACHED_HASHES_MAX)(verify)
        self._has_joined = self._must_retry = False
        # The outcome of the last attempt, if that must be repeated.
        self._unfinished: dict[str, list[str]] = {}
        self._record_position = 0
        self.first_attempt = anyio.Event()
        self._broker.alarms.checks.append(self._conditions)
        commands.add(On.CONTROLLER, self.apply_file_edits)

    async def run(self) -> None:
        """Apply the edits of a node that has joined, and repeat failed attempts until cancelled."""
        self._has_joined = self._must_retry = True
        while True:
            if self._must_retry and (applied := (await self.synchronize()).get("applied")):
                self._broker.events.record(
                    Event("reload", BROKER, ADMINISTRATOR, {"applied": applied})
                )
            await self._wait_for_record()
            self.first_attempt.set()
            await anyio.sleep(RETRY_S)

    async def _wait_for_record(self) -> None:
        """Wait for the local disk. After a crash without a record, an edit would go unnoticed."""
        with anyio.move_on_after(RECORD_TIMEOUT_S):
            while self._broker.journal.synced_position < self._record_position:
                await self._runner.wait_turn()

    async def synchronize(self) -> dict[str, list[str]]:
        """Apply the edits. Return and log the lines `applied`, `differences` and `warnings`."""
        if not self._has_joined:
            config, first = self._broker.config, self._first_config
            is_edited = (config.users, config.vhosts) != (first.users, first.vhosts)
            return _postponed("the node has not joined its cluster") if is_edited else {}
        async with self._lock:
            outcome = await self._synchronize()
        if outcome != self._unfinished:
            for kind, lines in outcome.items():
                for line in lines:
                    level = logging.INFO if kind == "applied" else logging.WARNING
                    logger.log(level, "configuration file: %s", line)
        self._unfinished = outcome if self._must_retry else {}
        return {kind: lines for kind, lines in outcome.items() if lines}

    def _conditions(self) -> Iterator[Condition]:
        for text in self._unfinished.get("warnings", ()):
            yield kinds.EDITS_PENDING, "users", text

    async def _synchronize(self) -> dict[str, list[str]]:
        config = self._broker.config
        file = await self._fields_of(config)
        last_read, positions = self._last_read() or (await self._fields_of(self._first_config), {})
        self._record(last_read, positions)
        edits = file_edits.edits_between(last_read, file)
        # Earlier releases stored the file's passwords with the fast hash. An edit to the current
        # password also replaces only the hash, and is not reported as a change.
        hashes = {
            name: [stored, file[USER, name, PASSWORD]]
            for name, stored in (await self._matching_hashes(config, file)).items()
            if (USER, name, PASSWORD) in edits or not (is_argon2(stored) or name == GUEST)
        }
        result: Any = {"applied": [], "kept": []}
        self._must_retry = True
        try:
            for user in config.users:
                if (USER, user.name, PASSWORD) in edits:
                    check_hash_supported(self._broker, user.password_hash)
            if edits or hashes:
                with anyio.fail_after(CONTROLLER_TIMEOUT_S):
                    arguments = {
                        "changes": list(edits.items()),
                        "password_hashes": hashes,
                        "positions": positions,
                    }
                    result = await self._commands.run("apply_file_edits", arguments)
            self._must_retry = False
        except (ManagementError, TimeoutError) as error:
            if edits:
                cause = error.text if isinstance(error, ManagementError) else str(error)
                return _postponed(cause or "the controller has not responded")
        self._record(file, file_edits.advance(self._broker, file, positions))
        for name, stored in (await self._matching_hashes(config, file)).items():
            file[USER, name, PASSWORD] = stored
        differences = result["kept"] + file_edits.differences(self._broker, file)
        return {"applied": result["applied"], "differences": differences}

    async def apply_file_edits(
        self,
        changes: object,
        positions: Mapping[str, object],
        password_hashes: Mapping[str, object],
    ) -> Result:
        """Apply the edits of one node's configuration file cluster-wide."""

        def apply(broker: Broker) -> tuple[list[str], list[str]]:
            for name, pair in password_hashes.items():
                assert isinstance(pair, list), name
                file_edits.replace_hash(broker, name, *pair)
            return file_edits.apply_edits(
                broker, file_edits.from_pairs(changes), cast("Positions", positions)
            )

        applied, kept = self._runner.administer(apply)
        await self._runner.wait_durable(int(self._broker.journal.barrier_position()))
        return {"applied": applied, "kept": kept}

    async def _fields_of(self, config: Config) -> Fields:
        fields = file_edits.flatten(configured_definitions(self._broker, config))
        for user in config.users:
            if user.password is not None:
                salt = cluster_salt(self._election.cluster_id, user.name)
                fields[USER, user.name, PASSWORD] = await anyio.to_thread.run_sync(
                    self._hash, user.password.encode(), salt
                )
        return fields

    async def _matching_hashes(self, config: Config, file: Fields) -> dict[str, str]:
        """Return the stored hash of each user who has the password in the file."""
        found = {}
        for user in config.users:
            stored, password = self._broker.users.password_hash(user.name), user.password
            if stored is None or password is None:
                continue
            if stored == file[USER, user.name, PASSWORD] or await anyio.to_thread.run_sync(
                self._verify, stored, password.encode()
            ):
                found[user.name] = stored
        return found

    def _last_read(self) -> tuple[Fields, Positions] | None:
        value = self._broker.journal.definitions.get(local_key(RECORD_NAME))
        table = {} if value is None else decode_table(value, 0)
        if table.get("cluster") != self._election.cluster_id:
            return None
        pairs, positions = json.loads(str(table["json"]))
        return file_edits.from_pairs(pairs), positions

    def _record(self, fields: Fields, positions: Positions) -> None:
        if self._last_read() != (fields, positions):
            text = json.dumps([list(fields.items()), positions])
            value = encoding.encode({"cluster": self._election.cluster_id, "json": text})
            self._record_position = self._runner.administer(
                lambda broker: write_local_record(broker.journal, RECORD_NAME, value)
            )


def _postponed(cause: str) -> dict[str, list[str]]:
    text = f"the edits of users and vhosts are not applied yet, and the node keeps trying: {cause}"
    return {"warnings": [text]}
