"""Takes one estate through the cutover and the rollback of docs/MOVING.md.

After each of them, a *control* deployment in an undisturbed RabbitMQ gets the same rounds of
messages, and the consumers of both must have received the same. The comparison cannot wait until
the end, because a rollback would hide the messages that the cutover left behind.
"""

import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import Any, Final

from amqbroker.console.client import EXIT_DATA
from interop.generated_migrations.clients import Consumers, Deliveries, Publishers
from interop.generated_migrations.deployment import Deployment
from interop.generated_migrations.model import LATE, READER, REMOTE, Consumer, Link
from interop.links.servers import Server
from interop.migration.command import command_line
from tests.support.polling import FailedError
from tests.support.process import BrokerProcess
from tests.support.program import Program

_POLL_S: Final = 0.2
_ROUND_S: Final = 0.5
#: The rounds before each migration. Repeating them exceeds the duplicates that links may cause.
_HISTORY_ROUNDS: Final = 18
#: The time for which consumers are connected to both brokers.
_OVERLAP_S: Final = 3
#: The operator's pause before the last run. It exceeds the TTLs of consumed messages.
_BETWEEN_RUNS_S: Final = 12
#: The time for which the deliveries must stay equal. It exceeds the TTLs on any route together.
_QUIET_S: Final = 2.5
_DELIVERY_S: Final = 30
_COMMAND_S: Final = 180


class Trial:
    """One estate under traffic. `stack` ends its clients and commands."""

    def __init__(self, moved: Deployment, control: Deployment, stack: ExitStack) -> None:
        #: The migrations that the command refused to do under live traffic.
        self.offline: list[str] = []
        self.has_named_cluster = False
        self._moved, self._control, self._stack = moved, control, stack
        estate = self._estate = moved.estate
        self._late = [each for each in estate.consumers if each.kind in (LATE, READER)]
        self._steady = [each for each in estate.consumers if each not in self._late]
        self._switching = [each for each in self._steady if each.site != REMOTE]
        self._remote_links = [each for each in estate.links if each.site == REMOTE]
        self._deliveries: dict[Deployment, Deliveries] = {
            each: {consumer: Counter() for consumer in estate.consumers}
            for each in (moved, control)
        }
        self._groups: list[Consumers] = []
        self._publishers: Publishers | None = None
        self._rounds = self._control_rounds = 0
        self._next_round_at = 0.0
        self._log: list[tuple[str, list[str]]] = []

    def run(self, ours: Server[BrokerProcess]) -> None:
        """Migrate in both directions. Raises FailedError."""
        self._ours = ours
        moved, control = self._moved, self._control
        for each in (moved, control):
            self._await_links(each, self._estate.links)
        self._connect(control, control.home, self._steady)
        self._connect(moved, moved.home, [each for each in self._steady if each.site == REMOTE])
        self._consumers = self._connect(moved, moved.home, self._switching)
        self._migrate("cutover", moved.home, self._ours)
        self._migrate("rollback", self._ours, moved.home, "--rollback")

    def duplicates(self) -> int:
        actual, expected = self._deliveries[self._moved], self._deliveries[self._control]
        return sum((actual[each] - expected[each]).total() for each in actual)

    def transcript(self) -> list[str]:
        """Return the steps so far, with the output of the commands."""
        return [
            line for step, lines in self._log for line in (step, *(f"  {x}" for x in lines if x))
        ]

    # The procedures.

    def _migrate(self, name: str, source: Server[Any], target: Server[Any], *options: str) -> None:
        self._publish_to(source, _HISTORY_ROUNDS)
        self._pause(1)
        command = self._follow(*options)
        if command.has_exited() and command.wait() and command.find_log("set_cluster_name"):
            self._name_cluster(source)
            command = self._follow(*options)
        if (
            command.has_exited()
            and command.wait() == EXIT_DATA
            and command.find_log("--clients-stopped")
        ):
            if self._estate.celery_queue_type:
                raise FailedError("a plain Celery estate must not need its clients stopped")
            self.offline.append(name)
            self._switch_offline(target, *options)
        else:
            self._switch_live(command, target, *options)
        self._pause(2)
        self._stop_publishers()
        late = self._connect(self._moved, target, self._late)
        with closing(late), closing(self._connect(self._control, self._control.home, self._late)):
            self._compare(self._estate.consumers)

    def _name_cluster(self, source: Server[Any]) -> None:
        self._stop_publishers()
        self._compare(self._steady)
        source.api.put("cluster-name", {"name": "home"})
        self.has_named_cluster = True
        self._await_changed_links(self._estate.links)
        self._publish_to(source)

    def _switch_live(self, command: Program, target: Server[Any], *options: str) -> None:
        command.check()
        self._pause(self._estate.pause_s)
        self._note("switching the consumers")
        readers = [each for each in self._remote_links if each.origin != REMOTE]
        with closing(self._consumers):
            self._consumers = self._connect(self._moved, target, self._switching)
            self._moved.put_links(readers, target)
            self._pause(_OVERLAP_S)
        self._pause(self._estate.pause_s)
        self._publish_to(target)
        self._pause(1)
        writers = [each for each in self._remote_links if each not in readers]
        self._switch_writers(writers, target)
        self._pause(1)
        self._interrupt(command)
        self._pause(_BETWEEN_RUNS_S)
        self._finish(*options)

    def _switch_writers(self, links: list[Link], target: Server[Any]) -> None:
        """Replace the shovels by which the remote site publishes to the migrated broker."""
        copies = [each._replace(name=f"{each.name}+") for each in links]
        self._moved.put_links(copies, target)
        self._await_changed_links(copies)
        self._moved.delete_links(links)
        self._remote_links = [each for each in self._remote_links if each not in links] + copies

    def _switch_offline(self, target: Server[Any], *options: str) -> None:
        self._stop_publishers()
        self._compare(self._steady)
        self._consumers.close()
        self._finish(*options, "--clients-stopped")
        self._moved.put_links(self._remote_links, target)
        self._consumers = self._connect(self._moved, target, self._switching)
        self._await_changed_links(self._remote_links)
        self._publish_to(target, _HISTORY_ROUNDS)

    # The command.

    def _start(self, *options: str) -> Program:
        home = self._moved.home
        if not self._estate.has_statistics or home.api.port != home.process.http_port:
            # RabbitMQ reports no listeners without statistics, and never those of a load balancer.
            options += (f"--amqp=amqp://127.0.0.1:{self._moved.home.address.port}",)
        command = Program(command_line(self._ours, self._moved.home, *options))
        command.start()
        self._stack.callback(command.kill)
        self._note(f"migrate {' '.join(options)}", command)
        return command

    def _follow(self, *options: str) -> Program:
        command = self._start(*options, "--follow")
        self._wait(
            lambda: not (command.has_exited() or command.find_log("ready: ")) and "not ready"
        )
        return command

    def _interrupt(self, command: Program) -> None:
        command.check()
        command.send_signal(signal.SIGINT)
        self._wait(lambda: not command.has_exited() and "the command ignores Ctrl-C")

    def _finish(self, *options: str) -> None:
        command = self._start(*options, "--move-links", "--settle=2", f"--give-up={_DELIVERY_S}")
        self._wait(lambda: not command.has_exited() and "the command does not finish")
        if code := command.wait():
            raise FailedError(f"the last step exited with {code}")

    def _note(self, step: str, command: Program | None = None) -> None:
        self._log.append((f"round {self._rounds}: {step}", command.lines if command else []))

    # The traffic.

    def _connect(
        self, deployment: Deployment, home: Server[Any], consumers: list[Consumer]
    ) -> Consumers:
        group = Consumers(deployment, home, self._deliveries[deployment])
        self._groups.append(self._stack.enter_context(closing(group)))
        group.start(consumers)
        return group

    def _publish_to(self, home: Server[Any], rounds_at_once: int = 0) -> None:
        self._stop_publishers()
        self._note(f"publishing to {'amqbroker' if home is self._ours else 'RabbitMQ'}")
        self._publishers = self._stack.enter_context(closing(Publishers(self._moved, home)))
        for _ in range(rounds_at_once):
            self._send_round()
            self._poll()

    def _stop_publishers(self) -> None:
        if self._publishers:
            self._publishers.close()
        self._publishers = None

    def _send_round(self) -> None:
        if self._publishers:
            self._publishers.send(self._rounds)
            self._rounds += 1
            self._next_round_at = time.monotonic() + _ROUND_S

    def _wait(self, problem: Callable[[], object], timeout_s: float = _COMMAND_S) -> None:
        """Run the clients until there is no problem."""
        deadline = time.monotonic() + timeout_s
        while found := problem():
            if time.monotonic() > deadline:
                raise FailedError(str(found))
            # One thread serves all connections and processes, so it cannot block on any of them.
            time.sleep(_POLL_S)
            if time.monotonic() >= self._next_round_at:
                self._send_round()
            self._poll()

    def _poll(self) -> None:
        for group in self._groups:
            group.poll()

    def _pause(self, seconds: float) -> None:
        """Let the traffic run, as it does while an operator prepares the next step."""
        end = time.monotonic() + seconds
        self._wait(lambda: time.monotonic() < end)

    def _await_links(self, deployment: Deployment, links: list[Link]) -> None:
        self._wait(
            lambda: [f"not running: {x}" for x in links if not deployment.runs(x)], _DELIVERY_S
        )

    def _await_changed_links(self, links: list[Link]) -> None:
        # A link that has just been changed may still be listed as running.
        self._pause(1)
        self._await_links(self._moved, links)

    # The comparison.

    def _compare(self, consumers: list[Consumer]) -> None:
        self._note("comparing")
        with closing(Publishers(self._control, self._control.home)) as publishers:
            for number in range(self._control_rounds, self._rounds):
                publishers.send(number)
                # A client that polls has no prefetch, so its queue could overflow in a burst.
                self._poll()
        self._control_rounds = self._rounds

        def differences() -> str:
            return "\n".join(filter(None, map(self._difference, consumers)))

        self._wait(differences, _DELIVERY_S)
        self._pause(_QUIET_S)
        self._wait(differences, _DELIVERY_S)

    def _difference(self, consumer: Consumer) -> str:
        actual, expected = (
            self._deliveries[each][consumer] for each in (self._moved, self._control)
        )
        if not expected:
            text = "gets nothing in the undisturbed RabbitMQ"
        elif lost := expected - actual:
            # The counts reveal a duplicate in the undisturbed RabbitMQ.
            text = "lost " + ", ".join(
                f"{n} (got {actual[n]} of {expected[n]})" for n in sorted(lost)
            )
        elif stray := actual.keys() - expected.keys():
            text = f"should not get {sorted(stray)}"
        elif (repeated := actual - expected).total() > consumer.duplicates_max:
            text = f"got again {sorted(repeated.elements())}"
        else:
            return ""
        return f"{consumer.kind} consumer of {consumer.sources[0]!r} ({consumer.route}) {text}"
