"""Deliberate violations of the rules of a link (amqbroker/transfer/relay/link.py)."""

from contextlib import suppress
from functools import partial

from amqbroker.queues import link_ids
from amqbroker.queues.deduplication import cache as deduplication
from amqbroker.transfer.relay import connection, intake, link, window
from amqbroker.transfer.relay.scripts import RefusedError
from amqbroker.transfer.shovels.provider import ShovelDriver
from amqbroker.wire import parser
from tests.sim.sites import runs


def _consume_unchecked(patch):
    """A link consumes even if its destination queue does not exist."""
    prepare = ShovelDriver.prepare_destination

    def ignore_refusal(self, destination):
        with suppress(RefusedError):
            yield from prepare(self, destination)

    patch(ShovelDriver, "prepare_destination", ignore_refusal)


def _ack_unconfirmed(patch):
    """A message counts as confirmed as soon as it is sent."""
    send = window.Window.send

    def send_and_settle(self, *arguments):
        send(self, *arguments)
        self.settle(0, True, True)

    patch(window.Window, "send", send_and_settle)


def _count_attempts(patch):
    """A link does not identify itself to its source, so its requeues count as delivery attempts."""
    patch(intake, "LINK_ARGUMENT", "x-ignored")


def _overtake_rejected(patch):
    """A destination accepts the messages that follow a rejected one."""
    patch(connection, "ORDERED_LINKS_CAPABILITY", "ignored")


def _refuse_odd_headers(patch):
    """A link cannot read a header name that is not UTF-8."""
    escape = parser.escape_headers

    def escape_for_publishers(header, is_link):
        return header if is_link else escape(header, is_link)

    patch(parser, "escape_headers", escape_for_publishers)


def _requeue_for_destination(patch):
    """A link that loses its destination also closes its source, using up a delivery attempt."""
    _count_attempts(patch)
    release = link.Link._release_closed_ends

    def release_both(self):
        source, destination = self._source.connection, self._destination.connection
        if source is not None and destination is not None and destination.is_closed:
            source.abort()
        release(self)

    patch(link.Link, "_release_closed_ends", release_both)


def _publish_optional(patch):
    """A link does not set the mandatory flag, so it misses the deletion of its destination."""
    write = window.write_publish

    def write_optional(outbox, channel, delivery, is_mandatory, payload_size_max):
        write(outbox, channel, delivery, False, payload_size_max)

    patch(window, "write_publish", write_optional)


def _keep_window(patch):
    """A link that loses its source keeps the messages in flight, although it can never ack them."""
    patch(window.Window, "clear", lambda self: None)


def _drop_link_ids(patch):
    """A link drops the link ids by which its destination would recognize a repeated message."""
    write = window.write_publish

    def write_without_id(outbox, channel, delivery, *arguments):
        delivery.header = link_ids.without_link_id(delivery.header)
        write(outbox, channel, delivery, *arguments)

    patch(window, "write_publish", write_without_id)


def _deduplicate_returning(patch):
    """A queue deduplicates a message that returns through federation, and so drops it."""
    patch(deduplication, "may_be_returning", lambda header: False)


_DESTINATION_BREAKS = {
    "link-consumes-unchecked": _consume_unchecked,
    "link-acks-unconfirmed": _ack_unconfirmed,
    "link-requeues": _requeue_for_destination,
    "link-not-mandatory": _publish_optional,
}
_SOURCE_BREAKS = {
    "link-counts-attempts": _count_attempts,
    "link-overtakes-rejected": _overtake_rejected,
    "link-refuses-odd-headers": _refuse_odd_headers,
}
_SHOVEL_BREAKS = {"link-keeps-window": _keep_window, "link-drops-ids": _drop_link_ids}
_HOME_BREAKS = {"link-return-dropped": _deduplicate_returning}
BREAKS = _DESTINATION_BREAKS | _SOURCE_BREAKS | _SHOVEL_BREAKS | _HOME_BREAKS
# The kind of run that detects each violation.
RUNS = dict.fromkeys(_DESTINATION_BREAKS, partial(runs.play, "failing-destinations"))
RUNS |= dict.fromkeys(_SOURCE_BREAKS, partial(runs.play, "failing-sources"))
RUNS |= dict.fromkeys(_SHOVEL_BREAKS, partial(runs.play, "shovels"))
RUNS |= dict.fromkeys(_HOME_BREAKS, partial(runs.play, "homes"))
