"""Prints the outcome of a run: the counts, the failures, the doubts, and the next step."""

from collections.abc import Mapping, Set
from typing import final

from amqbroker.console.client import EXIT_SOFTWARE
from amqbroker.console.exits import fail
from amqbroker.console.output import escape_controls, print_rows, print_warnings
from amqbroker.migration.messages.queue_progress import QueueProgress
from amqbroker.migration.objects.queues import QueueKey
from amqbroker.migration.objects.routes import Route
from amqbroker.migration.planning.plan import countdown_warnings, name_some
from amqbroker.text.formats import format_count


@final
class Report:
    """The findings of one run."""

    def __init__(self) -> None:
        # The statements that the command could neither prove nor refute.
        self.doubts: list[str] = []
        self.failures: list[str] = []

    def add_delayed(self, counts: Mapping[QueueKey, int | None]) -> None:
        """Account for the messages that wait in RabbitMQ's delayed exchanges."""
        for key, count in counts.items():
            name = f"delayed exchange '{key.name}' in vhost '{key.vhost}'"
            if count is None:
                self.doubts.append(f"{name}: RabbitMQ does not report whether messages wait in it")
            elif count:
                self.failures.append(f"{name}: {format_count(count, 'message')} not yet due")

    def add_routes(self, gaps: Set[Route], losses: Mapping[QueueKey, int]) -> None:
        """Account for the routes that the destination has lacked."""
        self.failures += [
            f"exchange '{key.name}' in vhost '{key.vhost}': {format_count(count, 'message')} "
            "dropped while it lacked a route of the source; every run fails until --accept-losses"
            for key, count in sorted(losses.items())
        ]
        if gaps:
            others = f" and {format_count(len(gaps) - 1, 'other')}" if len(gaps) > 1 else ""
            self.doubts.append(f"that no message missed {max(gaps)}{others} at the destination")

    def print(
        self,
        queues: Mapping[QueueKey, QueueProgress],
        losses: Mapping[QueueKey, dict[str, int]],
        next_step: str,
        *,
        follow: bool,
    ) -> None:
        """Print everything, and exit with 70 if messages are left or lost."""
        ordered = [queues[key] for key in sorted(queues)]
        rows = [_row(queue, sum(losses.get(queue.key, {}).values())) for queue in ordered]
        print_rows(["vhost", "name", "moved", "left", "messages", "problem", "lost"], rows)
        failures = self.failures
        # With --follow, messages are expected to remain for the last run.
        if failures or losses or (not follow and any(queue.problem() for queue in ordered)):
            next_step = "keep the source running, solve the problems above, and repeat this command"
            next_step += " with --accept-losses" if losses else ""
        if left := [f"{queue.name}: {queue.problem()}" for queue in ordered if queue.problem()]:
            failures += [*left, f"messages are left in {format_count(len(left), 'queue')}"]
        for key, causes in sorted(losses.items()):
            failures += [
                f"{key}: {format_count(count, 'message')} {cause}"
                for cause, count in causes.items()
            ]
        if losses:
            count = format_count(len(losses), "queue")
            failures.append(f"messages were lost in {count}; every run fails until --accept-losses")
        self._add_general_doubts(ordered)
        lines = [*failures, *(f"not verified: {text}" for text in self.doubts)]
        delayed = [each for each in ordered if (each.source.messages if follow else each.moved)]
        lines += countdown_warnings({each.key: each.source for each in delayed})
        moved = format_count(sum(queue.moved for queue in ordered), "message")
        outcome = "not finished" if failures else "none left, and no loss found"
        lines += [f"result: {moved} moved; {'some were lost' if losses else outcome}"]
        lines += [f"next: {next_step}"]
        if failures:
            fail(EXIT_SOFTWARE, *map(escape_controls, lines))
        print_warnings(list(map(escape_controls, lines)))

    def _add_general_doubts(self, queues: list[QueueProgress]) -> None:
        self.doubts += [
            f"{queue.key} is still growing: any messages from offset {queue.offset} on remain in "
            "the source until you run this command again"
            for queue in queues
            if queue.has_passed_end
        ]
        skipped = [queue for queue in queues if queue.is_skipped and queue.is_complete]
        if sampled := [queue.key for queue in skipped if not queue.source.has_exact_counts]:
            self.doubts.append(
                f"only a sample says that no message is left in {name_some(sampled)}"
            )
        deleted = [queue for queue in queues if queue.is_deleted and queue.destination]
        if orphans := [queue.key for queue in deleted]:
            self.doubts.append(
                f"whether {name_some(orphans)}, deleted at the source, is still needed"
            )
        if consumed := [queue.key for queue in queues if queue.source.consumers]:
            self.doubts.append(f"the source still has consumers of {name_some(consumed)}")
        if restarted := [q.key for q in queues if q.account.may_have_duplicates]:
            self.doubts.append(
                f"an interruption may have caused duplicates in {name_some(restarted)}"
            )
        self.doubts.append("whether anyone still publishes to the source")


def _row(queue: QueueProgress, lost: int) -> list[object]:
    source, destination = queue.source, queue.destination
    length = destination and (destination.stream_length or destination.messages or 0)
    name = source.delayed_exchange or queue.key.name
    return [queue.key.vhost, name, queue.moved, source.messages, length, queue.problem(), lost]
