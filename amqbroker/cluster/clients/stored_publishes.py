"""Keeps the publishes without confirms that a clean stop could not replicate, for the next start.

A node that is cut off accepts publishes for a moment, and its queues then get other leaders, which
lack them. Their publishers cannot know that, so nobody else would send them again. They are resent
with the mark `redelivered`, because a mirror may have received some.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.runtime.log import INFO
from amqbroker.store.journal.state_records import WHOLE_NODE

# The name of a state record continues with its number. Its value is a queue id, followed by the
# address, header and body of each message.
RECORD_PREFIX: Final = "publishes."
MESSAGES_PER_RECORD: Final = 1024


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

    def store(self) -> None:
        """Write the unreplicated publishes to state records. Call this during a clean stop."""
        by_queue: dict[Queue, list[Message]] = {}
        for each in self._forwarding.buffered():
            has_publisher = each.publisher is not None and not each.is_refused
            is_lasting = each.is_replicated and each.message.persistent and not each.queue.deleted
            if has_publisher and is_lasting and each.expects_no_answer():
                by_queue.setdefault(each.queue, []).append(each.message)
        number, packer, journal = max(self._numbers, default=0), Packer(), self._broker.journal
        for queue, messages in by_queue.items():
            for start in range(0, len(messages), MESSAGES_PER_RECORD):
                packer.number(queue.id)
                for message in messages[start : start + MESSAGES_PER_RECORD]:
                    for part in message.address, message.header, message.body:
                        packer.blob(part)
                number += 1
                journal.put_state(WHOLE_NODE, f"{RECORD_PREFIX}{number}", packer.take())
        if by_queue:
            count = sum([len(each) for each in by_queue.values()])
            text = f"{count} publishes are not replicated yet, and are resent after the next start"
            self._broker.log(INFO, text)

    def resend(self) -> None:
        """Resend the publishes whose queues can have a leader. That normally precedes the first
        client, so that no new publish overtakes them.
        """
        broker, nodes, remaining = self._broker, self._nodes, []
        if not nodes.is_ready or nodes.is_leaving:
            return
        for number in self._numbers:
            name = f"{RECORD_PREFIX}{number}"
            unpacker = Unpacker(broker.journal.state.get(WHOLE_NODE, name))
            queue = broker.queues_by_id.get(unpacker.number())
            if queue is not None and not self._forwarding.has_holder(queue):
                remaining.append(number)
                continue
            while queue is not None and unpacker.has_more():
                address, header, body = unpacker.blob(), unpacker.blob(), unpacker.blob()
                self._forwarding.republish(queue, Message(0, address, 0, header, body, True))
            broker.journal.put_state(WHOLE_NODE, name, b"")
        self._numbers = remaining
