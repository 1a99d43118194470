"""Clients that publish numbered messages to the stream `s`, and read them."""

from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from amqbroker.store.journal.local_records import write_local_record
from amqbroker.wire.tables import encode_table
from tests.support.node import items

OFFSET = "x-stream-offset"
BILLING = {"x-stream-consumer-name": "billing"}


def declare(ch, arguments=None, name="s"):
    ch.declare_queue(name, durable=True, arguments={"x-queue-type": "stream", **(arguments or {})})
    return ch


def publish(ch, numbers, size=0, name="s", headers=None):
    """Publish each number as a message, padded to `size` bytes, in a single write."""
    with ch.peer.one_write():
        for number in numbers:
            ch.publish(str(number).ljust(size).encode(), key=name, headers=headers)


def limit(node, definition):
    """Give `s` these limits, and let retention run."""
    set_policy(node.broker, "/", "p", "^s$", definition, 0, "streams")
    node.advance(1.1)


def store_as_release_0_4(node, names=()):
    """Restart the node with the checkpoint that release 0.4 would have written for `s`."""
    queue = node.queue("s")
    rows = [[name, offset, 0] for name, offset in names]
    record = encode_table({"committed": int(queue.stream.end_offset()), "names": rows})
    write_local_record(node.broker.journal, f"stream.{queue.id}", record)
    node.advance(0.1)
    node.restart(clean=False)


class Reader:
    """A stream consumer that records all its deliveries."""

    def __init__(self, ch, offset="first", arguments=None, prefetch=1000, name="s"):
        self.ch = ch
        self.messages = []
        ch.qos(prefetch)
        self.tag = ch.consume(name, arguments={OFFSET: offset, **(arguments or {})})

    def receive(self):
        """Take the deliveries that have arrived, and return them."""
        arrived = items(self.ch)
        assert all(isinstance(getattr(each, "method", None), Basic.Deliver) for each in arrived)
        self.messages += arrived
        return arrived

    def drain(self):
        """Acknowledge deliveries until no more arrive. Return the numbers of all deliveries."""
        self.receive()
        while self.messages:
            self.ch.ack(0, multiple=True)
            if not self.receive():
                break
        return self.numbers()

    def numbers(self):
        self.receive()
        return [int(message.body) for message in self.messages]

    def offsets(self):
        self.receive()
        return [message.headers[OFFSET] for message in self.messages]


def write_directly(memory, size):
    """Scale the limits down for messages of `size` bytes. A stream then becomes busy after about 20
    messages, and a batch of three or more bypasses the journal.
    """
    cost = size + 420
    memory.replica_journal_bytes_max = 20 * cost
    memory.eager_spill_bytes = 5 * cost // 2
