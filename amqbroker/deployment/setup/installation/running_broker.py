"""Asks this machine's broker for its state, and stops it once the cluster can spare it."""

import time
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, final

import click

from amqbroker import presence
from amqbroker.cluster.membership.election import CUT_OFF_MIN_S
from amqbroker.console.client import BrokerError, request_in
from amqbroker.console.critical_queues import spare_obstacle
from amqbroker.console.output import print_warnings
from amqbroker.deployment.setup.files import SetupError, read_if_present, write_file
from amqbroker.deployment.setup.installation.services import BROKER, run
from amqbroker.management.errors import REFUSED
from amqbroker.store.io.files import lock_holder

_POLL_S: Final = 1.0
# Names the process that was running when its unit was replaced. A reboot deletes the file.
_OLD_UNIT_MARKER: Final = Path("/run/amqbroker-old-unit")
_ADVICE: Final = "correct that and repeat this command, or pass --force to accept an outage"


@final
class RunningBroker:
    def __init__(self, data: Path, config: Path, wait_s: float, *, force: bool) -> None:
        self._data = data
        self._drain_marker = config / ".drained-process"
        self._wait_s = wait_s
        self._force = force

    def ask(self, command: str) -> dict[str, Any]:
        """Return the result of a command, which is empty if it fails."""
        with suppress(BrokerError):
            return request_in(self._data, command)
        return {}

    def has_own_alarm(self) -> bool:
        """Return whether this node, and not another, blocks the publishers."""
        return bool(self.ask("status").get("alarm_advice"))

    def note_new_unit(self) -> None:
        write_file(_OLD_UNIT_MARKER, lock_holder(self._data))

    def has_old_unit(self) -> bool:
        """Return whether the broker needs a restart, because its unit has been replaced."""
        process = read_if_present(_OLD_UNIT_MARKER)
        return bool(process) and presence.is_dir(self._data) and process == lock_holder(self._data)

    def is_member(self) -> bool:
        """Return whether the broker works in a cluster. An election cuts it off only briefly."""
        deadline = time.monotonic() + CUT_OFF_MIN_S
        while (status := self.ask("cluster_status")).get("state") == "cut off":
            if time.monotonic() > deadline:
                return False
            time.sleep(_POLL_S)
        return bool(status.get("node")) and status["state"] != "joining"

    def spare_problems(self) -> list[str]:
        """Wait until the cluster can do without this node, or return why it cannot."""
        deadline, printed = time.monotonic() + self._wait_s, ""
        while not self._force and self.is_member() and (reason := self._obstacle()):
            if time.monotonic() > deadline:
                return [reason, _ADVICE]
            if reason != printed:
                click.echo(f"Waiting: {reason}")
                printed = reason
            time.sleep(_POLL_S)
        return []

    def _obstacle(self) -> str:
        """Also count a drained node as absent, unless this one has been drained beside it."""
        status = self.ask("cluster_status")
        running = [each for each in status.get("members", ()) if each["running"]]
        drained = [each["name"] for each in running if each["draining"]]
        # With two other nodes that stay, a drain copies the replicas that it needs.
        if drained and status["state"] != "draining" and len(running) - len(drained) < 3:
            return (
                f"{status['node']} cannot be spared, because {drained[0]} is drained: restart that "
                "node, or run `amqbroker ctl revive` on it"
            )
        return spare_obstacle(self._data)

    def undo_drain(self) -> None:
        """Revive the node if an installation has drained it, even one that was killed."""
        if process := read_if_present(self._drain_marker):
            if presence.is_dir(self._data) and process == lock_holder(self._data):
                self.ask("revive")
            self._drain_marker.unlink()

    def stop(self) -> None:
        if not self._force and self.is_member():
            if problems := self.spare_problems():
                raise SetupError(*problems)
            self._drain()
        run("systemctl", "stop", BROKER)
        self._drain_marker.unlink(missing_ok=True)

    def _drain(self) -> None:
        if self.ask("cluster_status").get("state") != "draining":
            write_file(self._drain_marker, lock_holder(self._data))
        click.echo("Draining the node.")
        try:
            try:
                print_warnings(request_in(self._data, "drain").get("warnings"))
            except BrokerError as refusal:
                # The node is drained, but has a last replica. Wait below if waiting can help.
                if refusal.code != REFUSED:
                    raise
                print_warnings([refusal.plain_explanation])
            # Another node may have failed meanwhile.
            if problems := self.spare_problems():
                raise SetupError(*problems)
        except BaseException as error:
            self.undo_drain()
            if isinstance(error, BrokerError):
                raise SetupError(f"the drain failed: {error.plain_explanation}", _ADVICE) from None
            raise
