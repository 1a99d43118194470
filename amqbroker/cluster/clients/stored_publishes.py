"""Stores the publishes that a clean stop could not pass on, and resends them after the next start.

Nobody else would send them again, because they were confirmed or have no confirm. There are two
sources. A node that is cut off accepts publishes for a moment, and its queues then get other
leaders, which lack them. And the publishes for a silent node remain if no other node takes them
(handed_publishes.py). They are resent with the mark `redelivered`, because some may have arrived.
"""

from typing import Final, final

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.clients.outgoing import BUFFERED_BYTES_MAX, PendingPublish
from amqbroker.cluster.clients.parked import STORED_BYTES_MAX
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics import reasons
from amqbroker.runtime.log import INFO, WARNING
from amqbroker.store.journal.state_records import WHOLE_NODE

# The name of a state record continues with its number. Its value is a queue id, followed by the
# address, header and body of each message.
RECORD_PREFIX: Final = "publishes."
MESSAGES_PER_RECORD: Final = 1024
BYTES_PER_RECORD: Final = 1024 * 1024
# The three lengths of a stored message.
LENGTHS_BYTES: Final = 12


def _must_store(publish: PendingPublish) -> bool:
    if publish.is_refused or publish.queue.deleted:
        return False
    if publish.is_parked:
        return publish.is_kept or publish.expects_no_answer()
    is_lasting = publish.message.persistent or not publish.is_replicated
    return is_lasting and publish.publisher is not None and publish.expects_no_answer()


def _rank(queue: Queue) -> tuple[bool, bool]:
    """Return a sort key that puts the queues first which are most likely to outlast the stop."""
    return not queue.durable, queue.owner != 0


def _encode(queue: Queue, messages: list[Message]) -> list[bytes]:
    records: list[bytes] = []
    packer, count = Packer(), 0
    for message in messages:
        if count == 0:
            packer.number(queue.id)
        for part in message.address, message.header, message.body:
            packer.blob(part)
        count += 1
        if count == MESSAGES_PER_RECORD or len(packer.out) >= BYTES_PER_RECORD:
            records.append(packer.take())
            count = 0
    return [*records, packer.take()] if count else records


@final
class StoredPublishes:
    def __init__(self, broker: Broker, nodes: Nodes, forwarding: Forwarding) -> None:
        self._broker = broker
        self._nodes = nodes
        self._forwarding = forwarding
        names = broker.journal.state.by_queue.get(WHOLE_NODE, {})
        own = [each for each in names if each.startswith(RECORD_PREFIX)]
        # The numbers of the records that have yet to be resent, in ascending order.
        self._numbers = sorted([int(each.removeprefix(RECORD_PREFIX)) for each in own])
        # The queues of which this run has resent records.
        self._begun_queues: set[Queue] = set()

    def store(self) -> None:
        """Write the remaining publishes to state records. Call this during a clean stop."""
        by_queue: dict[Queue, list[Message]] = {}
        for each in self._forwarding.buffered():
            if _must_store(each):
                by_queue.setdefault(each.queue, []).append(each.message)
        lost_count = self._trim(by_queue)
        first, last = min(self._numbers, default=1), max(self._numbers, default=0)
        for queue, messages in by_queue.items():
            records = _encode(queue, messages)
            if self._numbers and queue in self._begun_queues:
                # These were resent, so they precede the queue's remaining records.
                start = first = first - len(records)
            else:
                start, last = last + 1, last + len(records)
            for number, record in enumerate(records, start):
                self._broker.journal.put_state(WHOLE_NODE, f"{RECORD_PREFIX}{number}", record)
        self._log(sum([len(each) for each in by_queue.values()]), lost_count)

    def _trim(self, by_queue: dict[Queue, list[Message]]) -> int:
        """Remove the messages that do not fit, and return their number. A write that the disk
        refuses would save none, and lose the other records of the stop too.
        """
        alarms, room, lost_count = self._broker.alarms, STORED_BYTES_MAX, 0
        if alarms.disk_free_bytes > 0 or alarms.is_disk_low_or_full():
            room = min(room, int(alarms.disk_free_bytes) // 2)
        for queue in sorted(by_queue, key=_rank):
            messages = by_queue[queue]
            for index, each in enumerate(messages):
                size = len(each.address) + len(each.header) + len(each.body) + LENGTHS_BYTES
                if size > room:
                    lost_count += len(messages) - index
                    del messages[index:]
                    break
                room -= size
        return lost_count

    def _log(self, stored_count: int, lost_count: int) -> None:
        log, reason = self._broker.log, "no other node has taken them, and there is no room"
        if stored_count:
            text = "have not reached their queues yet, and are resent after the next start"
            log(INFO, f"{stored_count} publishes {text}")
        if lost_count:
            log(WARNING, f"discarding {lost_count} publishes for unreachable nodes: {reason}")
        for name in sorted(map(self._nodes.name_of, self._forwarding.spilled_nodes())):
            log(WARNING, f"discarding the temporary files of publishes for node '{name}': {reason}")

    def resend(self) -> None:
        """Resend the publishes whose queues can have a leader, up to one buffer's worth. That
        normally precedes the first client, so that no new publish overtakes them.
        """
        broker, nodes, remaining = self._broker, self._nodes, []
        if not (self._numbers and nodes.is_ready) or nodes.is_leaving:
            return
        lost_count = 0
        room = 0 if self._forwarding.is_buffer_full() else BUFFERED_BYTES_MAX
        for number in self._numbers:
            name = f"{RECORD_PREFIX}{number}"
            unpacker = Unpacker(broker.journal.state.get(WHOLE_NODE, name))
            queue = broker.queues_by_id.get(unpacker.number())
            if room <= 0 or (queue is not None and not self._forwarding.has_holder(queue)):
                remaining.append(number)
                continue
            while unpacker.has_more():
                address, header, body = unpacker.blob(), unpacker.blob(), unpacker.blob()
                message = Message(0, address, 0, header, body, True)
                room -= int(message.cost)
                if queue is None:
                    lost_count += 1
                else:
                    self._begun_queues.add(queue)
                    self._forwarding.republish(queue, message)
            broker.journal.put_state(WHOLE_NODE, name, b"")
        self._numbers = remaining
        if lost_count:
            broker.context.ledger.totals.add(reasons.NODE_LOST, lost_count)
            broker.log(WARNING, f"discarding {lost_count} stored publishes: their queues are gone")
