"""Decides when each link starts at the destination, and when it stops at the source.

    a link that reads           starts               stops
    an exchange of its broker   with the first run   never
    a stream of its broker      with the first run   never
    a queue of its broker       with --follow        with --move-links
    anything else               with --move-links    with --move-links

A link of the first two kinds is *doubled*: each broker forwards the messages that are published to
it. Nothing is forwarded twice, because moved messages bypass their exchange, and the copied
messages of a stream have a mark that the shovel skips. RabbitMQ's shovels cannot skip a mark, so a
rollback starts them only after the stream has been copied.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import final

from amqbroker.console.client import EXIT_SOFTWARE, BrokerError
from amqbroker.console.output import print_warnings
from amqbroker.migration.brokers import local
from amqbroker.migration.brokers.record import Record
from amqbroker.migration.links.changes import (
    Links,
    federates_own_exchange,
    needs_protection,
    upstream_queues,
)
from amqbroker.migration.messages.queue_progress import QueueProgress
from amqbroker.migration.objects import link_values
from amqbroker.migration.objects.link_values import (
    UPSTREAM,
    describe,
    local_source,
    local_stream,
)
from amqbroker.migration.objects.queues import Item, QueueKey, Queues
from amqbroker.migration.report import Report


def link_warnings(links: list[Item], queues: Queues) -> list[str]:
    """Explain what happens to each link."""
    lines = []
    for link in links:
        is_stream = local_stream(link, queues) or link_values.stream_start(link) is not None
        if is_stream:
            text = "gets the x-stream-offset 'next' at the destination, to skip its finished work"
        elif local_source(link, "exchange"):
            text = "runs in both brokers from the first run on"
        elif _starts_early(link):
            text = "starts at the destination with --follow or --move-links"
        else:
            text = "stays at the source until --move-links moves it"
        lines.append(f"{describe(link)} {text}")
    return lines


def _starts_early(link: Item) -> bool:
    """Return whether a link reads queues of its own broker, to which publishers will switch."""
    if link["component"] == UPSTREAM:
        return not link_values.remote_uris(link)
    return local_source(link, "queue") is not None


@final
class Handover:
    """The links of one run. The methods raise `BrokerError`."""

    def __init__(self, links: Links, record: Record, report: Report, is_rollback: bool) -> None:
        # Whether any link still has to be moved to the destination.
        self.has_unmoved_links = False
        self._links = links
        self._record = record
        self._report = report
        self._is_rollback = is_rollback
        self._start = links.start_in_rabbitmq if is_rollback else links.start_here
        self._stream_shovels: list[tuple[QueueKey, Item]] = []
        self._early_consumers: Counter[QueueKey | None] = Counter()

    def begin(self, found: list[Item], queues: Queues, *, moves: bool, follow: bool) -> None:
        """Start or move the links, before any message is moved."""
        others = []
        for link in filter(link_values.is_running, found):
            if stream := local_stream(link, queues):
                self._begin_stream_shovel(stream, link_values.from_stream_end(link))
            elif local_source(link, "exchange") or federates_own_exchange(link):
                self._double(link)
            else:
                others.append(link)
        if not self._is_rollback:
            self._protect(others, moves)
        if moves:
            self._move(found, others)
            return
        self.has_unmoved_links = bool(others)
        self._report.doubts += [
            f"{describe(link)} still runs at the source: use --move-links" for link in others
        ]
        if follow:
            started = self._try_each(self._start, filter(_starts_early, others))
            shovelled = [local_source(link, "queue") for link in started]
            self._early_consumers.update(shovelled)
            for link in started:
                self._early_consumers.update(upstream_queues(link, shovelled))

    def without_early_consumers(self, destination: Queues) -> Queues:
        """Subtract the links that --follow has started from the destination's consumer counts.

        Otherwise they would attract messages, and pass them on to queues without consumers.
        """
        return destination | {
            key: replace(queue, consumers=max(queue.consumers - self._early_consumers[key], 0))
            for key, queue in destination.items()
            if key in self._early_consumers
        }

    def finish(self, queues: Mapping[QueueKey, QueueProgress]) -> None:
        """Check the stream shovels, or return them in a rollback.

        Call this once the migration's own shovels have stopped.
        """
        for stream, link in self._stream_shovels:
            if not self._is_rollback:
                if self._try_each(self._links.check_original, [link]):
                    self._report.doubts.append(f"that {describe(link)} has caught up in RabbitMQ")
            elif queues[stream].is_complete:
                self._try_each(self._links.give_back_stream_shovel, [link])
            else:
                self._report.failures.append(f"{describe(link)} waits for the copy of its stream")

    def _begin_stream_shovel(self, stream: QueueKey, link: Item) -> None:
        self._stream_shovels.append((stream, link))
        if self._is_rollback:
            self._links.delete_in_rabbitmq(link)
            return
        copy = {**link, "value": link["value"] | {"src-skip-mark": self._record.marks(stream)[0]}}
        local.import_definitions({"parameters": [copy]})
        self._double(copy)

    def _double(self, link: Item) -> None:
        try:
            self._start(link)
        except BrokerError as error:
            text = f"{error.plain_explanation}\nswitch no publisher until this link works"
            raise BrokerError("failed", EXIT_SOFTWARE, text) from None

    def _protect(self, links: list[Item], moves: bool) -> None:
        for link in filter(needs_protection, links):
            try:
                self._links.protect(link)
            except BrokerError as error:
                if moves:
                    raise
                print_warnings([f"{error.plain_explanation}; repair it before you switch clients"])
                self._report.doubts.append(
                    f"{error.plain_explanation}; deleting this upstream or stopping RabbitMQ would "
                    "lose federated messages"
                )

    def _move(self, found: list[Item], running: list[Item]) -> None:
        links = self._links
        if self._is_rollback:
            interrupted = [link for link in found if link not in running and links.is_moving(link)]
            moved = self._try_each(links.give_back, running + interrupted)
        else:
            links.finish_take_overs(found)
            moved = self._try_each(links.take_over, running)
        self.has_unmoved_links = any(link not in moved for link in running)
        if addresses := ", ".join(link_values.remote_addresses(moved)):
            self._report.doubts.append(
                f"that none of the moved links' addresses leads to the source: {addresses}"
            )

    def _try_each(self, action: Callable[[Item], None], links: Iterable[Item]) -> list[Item]:
        """Return the links for which an action succeeds. The others make the run fail at its
        end.
        """
        done = []
        for link in links:
            try:
                action(link)
                done.append(link)
            except BrokerError as error:
                print_warnings([error.plain_explanation])
                self._report.failures.append(
                    f"{error.plain_explanation}; repair it, and run this command again"
                )
        return done
