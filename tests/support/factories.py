"""Factories for the parts of a broker, for tests that need no connection."""

from random import Random

from amqbroker.auth.users import UserStore
from amqbroker.config import Config
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import apply_config
from amqbroker.core.recovery.restore import restore
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Table
from amqbroker.management.session import administrator
from amqbroker.message import Message
from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel as CoreChannel
from amqbroker.sessions.client import Client
from amqbroker.sessions.registry import SessionRegistry
from amqbroker.store.journal.journal import Journal
from amqbroker.wire.handshake import Offer
from tests.support.transports import MemoryDisk


def make_message(body: bytes = b"m", *, persistent: bool = False, key: str = "q") -> Message:
    """Return a message for the default exchange, without properties."""
    address = b"\0" + bytes([len(key)]) + key.encode()
    header = b"\0\x3c\0\0" + len(body).to_bytes(8, "big") + b"\0\0"
    return Message(1, address, 0, header, body, persistent)


def make_queue(
    name: str = "q",
    *,
    queue_id: int = 1,
    arguments: Table | None = None,
    context: QueueContext | None = None,
) -> Queue:
    """Return a transient queue that belongs to no virtual host."""
    return Queue(
        context or QueueContext(FEATURES), queue_id, name, False, False, 0, arguments or {}
    )


def make_entry(queue: Queue, index: int, *, tag: int = 0) -> QueueEntry:
    """Return a queue entry with the given index and delivery tag."""
    entry = QueueEntry(make_message(b"%d" % index), queue.line, index)
    entry.delivery_tag = tag
    return entry


def make_broker(journal: Journal | None = None) -> Broker:
    """Return a broker with `guest` and the virtual host "/", by default with an empty journal."""
    broker = _bare_broker(journal or Journal())
    apply_config(broker)
    return broker


def _bare_broker(journal: Journal) -> Broker:
    offer = Offer({}, ["PLAIN"], 0, 0, 0)
    return Broker(Config(), offer, UserStore([], []), journal, Random(1), SessionRegistry())


def make_channel(broker: Broker | None = None, number: int = 1) -> CoreChannel:
    """Return a channel of a client that has no socket."""
    broker = broker or make_broker()
    client = Client(broker, 1, "a -> b", "127.0.0.1", 0.0)
    client.user, client.vhost_name = administrator("/"), "/"
    return CoreChannel(client, number, VirtualHost("/", None))


class Restartable:
    """A broker without clients that can be restarted from its journal."""

    def __init__(self) -> None:
        self._disk = MemoryDisk()
        self._open()

    def _open(self) -> None:
        journal, recovered = self._disk.open()
        self.broker = _bare_broker(journal)
        restore(self.broker, recovered)
        apply_config(self.broker)
        self.vhost = self.broker.vhosts["/"]

    def restart(self) -> None:
        """Flush the journal and restart from it."""
        journal = self.broker.journal
        batch = journal.take_batch()
        if batch is not None:
            self._disk.write(batch)
            journal.synced(batch.position)
        self._open()
