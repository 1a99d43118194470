"""The pika clients from which applications are built. They reconnect, and record why."""

import itertools
import random
import threading
import time
import zlib
from collections import Counter
from contextlib import contextmanager, suppress

import pika
from pika.exceptions import AMQPError, NackError, UnroutableError

from interop.clients.python.address import Address
from interop.links.proxy import Proxy
from interop.previous_release.deployment import FIRST, SHORT_HEARTBEAT_S, TIMEOUT_S
from interop.previous_release.phases import Phase
from interop.previous_release.tenant import POLL_S

KIB, MIB = 1 << 10, 1 << 20
LONG_HEARTBEAT_S = 600
ERRORS = (AMQPError, OSError)


def connect(uri, heartbeat_s=LONG_HEARTBEAT_S):
    timeouts = ("socket_timeout", "stack_timeout", "blocked_connection_timeout")
    query = "&".join(f"{name}={TIMEOUT_S}" for name in timeouts)
    return pika.BlockingConnection(pika.URLParameters(f"{uri}?heartbeat={heartbeat_s}&{query}"))


@contextmanager
def open_channel(tenant, node=FIRST):
    """Open a channel with confirms, on a connection of its own."""
    with connect(tenant.uri(node)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def publish(channel, key, message_id, size=100, *, exchange="", persistent=True):
    body = random.randbytes(size)
    properties = pika.BasicProperties(
        message_id=message_id,
        delivery_mode=2 if persistent else None,
        headers={"checksum": zlib.crc32(body)},
    )
    channel.basic_publish(exchange, key, body, properties, mandatory=not exchange)


def fill(tenant, queue, sizes=(), *, node=FIRST, persistent=True, arguments=None):
    """Declare a durable queue, publish messages of these sizes, and return their ids."""
    ids = [str(number) for number in range(len(sizes))]
    with open_channel(tenant, node) as channel:
        channel.queue_declare(queue, durable=True, arguments=arguments)
        for message_id, size in zip(ids, sizes, strict=True):
            publish(channel, queue, message_id, size, persistent=persistent)
    return ids


def await_ready_count(tenant, queue, condition):
    """Wait until the number of ready messages meets a condition. Raise if it never does."""
    with open_channel(tenant) as channel:
        tenant.require(
            lambda: condition(channel.queue_declare(queue, passive=True).method.message_count),
            f"{queue} has the expected number of ready messages",
        )


@contextmanager
def _session(tenant, node, uri=None, blocks=False):
    """Yield a function that connects. Suppress the error that ends the connection.

    A client that `blocks` sends no heartbeats for a long time, so it never asks for short ones.
    """
    since, connections = time.monotonic(), []

    def new_channel():
        is_short = tenant.deployment.uses_tls and not blocks
        heartbeat_s = SHORT_HEARTBEAT_S if is_short else LONG_HEARTBEAT_S
        connections.append(connect(uri or tenant.uri(node), heartbeat_s))
        return connections[-1].channel()

    try:
        yield new_channel
    except ERRORS as error:
        print(time.strftime("%X"), tenant.name, f"on node {node % 3}: {error!r}")
        if not tenant.deployment.was_disturbed(node, since):
            tenant.interruptions.add(type(error).__name__)
        time.sleep(POLL_S)
    finally:
        for connection in connections:
            with suppress(*ERRORS):
                connection.close()


def publish_throughout(tenant, queue, *, node=FIRST, persistent=True):
    """Publish until the last phase, each message once. Return the ids of the confirmed ones."""
    confirmed, traffic = [], tenant.traffic(tenant.last_phase(persistent))
    for index in itertools.count(node):
        with _session(tenant, index) as new_channel:
            channel = new_channel()
            channel.confirm_delivery()
            for message_id in traffic:
                try:
                    publish(channel, queue, message_id, persistent=persistent)
                    confirmed.append(message_id)
                except (NackError, UnroutableError) as error:
                    if tenant.schedule.phase < Phase.ROLLING_RESTART:
                        tenant.interruptions.add(type(error).__name__)
            publish(channel, queue, "last", persistent=persistent)
            return [*confirmed, "last"]


class Consumer:
    """A blocking consumer in a thread, which moves to the next node when it is interrupted.

    `declare(channel)` runs before each subscription, and `load()` after it. `work(channel,
    properties)` runs for each message. The socket is not read during the last two.
    """

    def __init__(
        self,
        tenant,
        queue,
        *,
        node=FIRST,
        uri=None,
        prefetch=1,
        auto_ack=False,
        acks=True,
        declare=lambda channel: None,
        load=None,
        work=lambda channel, properties: None,
    ):
        #: The ids of the intact deliveries, and of those among them without `redelivered`.
        self.received, self.first_deliveries = [], []
        self._tenant, self._queue, self._prefetch = tenant, queue, prefetch
        self._auto_ack, self._acks = auto_ack, acks and not auto_ack
        self._declare, self._load, self._work = declare, load, work
        self._has_subscribed = self._is_stopping = False
        self._thread = threading.Thread(target=self._run, args=(node, uri), daemon=True)
        self._thread.start()
        tenant.resources.callback(self.stop)
        tenant.require(lambda: self._has_subscribed, f"a consumer of {queue} has subscribed")

    def stop(self):
        self._is_stopping = True
        self._thread.join(TIMEOUT_S)

    def _run(self, node, uri):
        while not self._is_stopping:
            with _session(self._tenant, node, uri, blocks=bool(self._load)) as new_channel:
                self._consume(new_channel())
            node += 1

    def _consume(self, channel):
        self._declare(channel)
        channel.basic_qos(prefetch_count=self._prefetch)
        channel.basic_consume(self._queue, self._handle, auto_ack=self._auto_ack)
        self._has_subscribed = True
        if self._load:
            self._load()
        while not self._is_stopping:
            channel.connection.process_data_events(POLL_S)
            if channel.is_closed or not channel.consumer_tags:
                raise pika.exceptions.ConsumerCancelled

    def _handle(self, channel, method, properties, body):
        self._work(channel, properties)
        checksum = zlib.crc32(body)
        if (properties.headers or {}).get("checksum", checksum) == checksum:
            message_id = properties.message_id or properties.correlation_id
            if not method.redelivered:
                self.first_deliveries.append(message_id)
            self.received.append(message_id)
        if self._acks:
            channel.basic_ack(method.delivery_tag)


def check_fates(tenant, confirmed, *consumers, wait=None, may_repeat=()):
    """Check that each confirmed message arrives intact, and that repetitions are marked."""

    def missing():
        received = {each for consumer in consumers for each in consumer.received}
        return [each for each in confirmed if each not in received]

    (wait or tenant.eventually)(lambda: not missing())
    tenant.check("lost messages", missing(), [])
    counts = Counter(each for consumer in consumers for each in consumer.first_deliveries)
    repeated = [each for each in counts if counts[each] > 1 and each not in may_repeat]
    tenant.check("unmarked duplicates", repeated, [])


class SlowNetwork:
    """A path to a node that carries 128 KiB a second to the client, until `is_fast` is set."""

    def __init__(self, tenant, node, is_fast):
        self.downloaded_bytes = 0
        self._is_fast = is_fast
        scheme, rest = tenant.uri(node).split(":", 1)
        proxy = Proxy(Address.parse(f"amqp:{rest}"))
        proxy.on_reply = self._delay
        tenant.resources.callback(proxy.close)
        self.uri = scheme + proxy.uri.removeprefix("amqp")

    def _delay(self, data):
        self.downloaded_bytes += len(data)
        self._is_fast.wait(len(data) / (128 * KIB))
