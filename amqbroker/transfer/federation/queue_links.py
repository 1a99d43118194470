"""The links of federated queues, and the links that move messages from outboxes to their home.

A federated queue fetches messages only when it could deliver them at once. Its link consumes with a
negative priority, which has two effects. First, the upstream queue prefers its own consumers.
Second, the link does not count as an idle consumer there, so two queues that federate each other do
not pass messages back and forth.

A queue in its home cluster (core/topology/partition_homes.py) fetches all messages, because its
outboxes have no other consumers.

Source: RabbitMQ's `rabbit_federation_queue` and `rabbit_federation_queue_link`.
"""

from typing import ClassVar, Final, override

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.core.names import INTERNAL_PURPOSE
from amqbroker.core.topology.partition_homes import HOME_ARGUMENT, home_of
from amqbroker.core.topology.partitions import PARTITION_OF_ARGUMENT
from amqbroker.errors import NOT_FOUND
from amqbroker.queues.queue import Queue
from amqbroker.transfer.federation.declarations import (
    declare_exchange_like,
    declare_queue_like,
    queue_exists,
)
from amqbroker.transfer.federation.rewriters import HomeRewriter, QueueRewriter
from amqbroker.transfer.federation.specs import QUEUE, FederationSpec
from amqbroker.transfer.federation.upstreams import Upstreams
from amqbroker.transfer.relay.scripts import RefusedError, Script, check_queue
from amqbroker.transfer.relay.spec import LinkDriver, Peer, Subscription

LINK_PRIORITY: Final = -1


class QueueLinkSpec(FederationSpec, frozen=True, kw_only=True):
    """A link to a federated queue."""

    object_type: ClassVar[str] = QUEUE

    @override
    def create_driver(self, broker: Broker) -> LinkDriver:
        return QueueLink(broker, self)


class HomeLinkSpec(FederationSpec, frozen=True, kw_only=True):
    """A link from a forwarding queue to the queue's home."""

    object_type: ClassVar[str] = QUEUE
    keeps_address: ClassVar[bool] = True

    @override
    def create_driver(self, broker: Broker) -> LinkDriver:
        return HomeLink(broker, self)


def queue_links(broker: Broker, upstreams: Upstreams, queue: Queue) -> list[FederationSpec]:
    """Return the links that a queue's policy specifies."""
    policy = queue.rules.policy
    # A link could not access an exclusive queue, which belongs to another connection.
    if policy is None or queue.owner != 0 or INTERNAL_PURPOSE in queue.arguments:
        return []
    selected = upstreams.selected_by(policy)
    if not selected:
        return []
    cluster, home = cluster_name(broker), home_of(queue)
    if home and home != cluster:
        return []
    spec = HomeLinkSpec if home else QueueLinkSpec
    return [spec.create(cluster, upstreams.vhost.name, queue.name, each) for each in selected]


class _LinkToQueue(LinkDriver):
    """The behaviour that both kinds of queue links share."""

    def __init__(self, broker: Broker, spec: FederationSpec) -> None:
        self._broker = broker
        self._spec = spec

    @override
    def prepare_destination(self, destination: Peer) -> Script[None]:
        yield from check_queue(self._spec.name)

    def _find_queue(self) -> Queue | None:
        vhost = self._broker.vhosts.get(self._spec.id.vhost)
        return None if vhost is None else vhost.queues.get(self._spec.name)

    def _queue(self) -> Queue:
        queue = self._find_queue()
        if queue is None:
            raise RefusedError(NOT_FOUND, f"queue '{self._spec.name}' was deleted")
        return queue

    def _declare_partitions(self) -> Script[None]:
        """If the queue is a partition, declare its exchange upstream, which creates all partitions.

        This fails with 406 if the upstream exchange distributes messages differently.
        """
        spec = self._spec
        name = self._queue().arguments.get(PARTITION_OF_ARGUMENT)
        exchanges = self._broker.vhosts[spec.id.vhost].exchanges
        if isinstance(name, str) and name in exchanges and spec.upstream_name == spec.name:
            yield from declare_exchange_like(exchanges[name], name)

    def _ensure_upstream_queue(self) -> Script[None]:
        if not (yield from queue_exists(self._spec.upstream_name)):
            yield from declare_queue_like(self._queue(), self._spec.upstream_name)


class QueueLink(_LinkToQueue):
    """The driver of a link to a federated queue."""

    follows_demand = True

    @override
    def prepare_source(self, source: Peer, destination: Peer) -> Script[Subscription]:
        spec = self._spec
        if not (yield from queue_exists(spec.upstream_name)):
            yield from self._declare_partitions()
            yield from self._ensure_upstream_queue()
        rewriter = QueueRewriter(
            trusts_user_id=spec.settings.trusts_user_id,
            link_ids=self._broker.context.link_ids,
            uri=str(source.uri),
            queue=spec.name,
        )
        return Subscription(
            spec.upstream_name, rewriter, {"x-priority": LINK_PRIORITY}, spec.consumer_tag
        )

    @override
    def wants_messages(self) -> bool:
        queue = self._find_queue()
        if queue is None or queue.ready_count() > 0:
            return False
        # This call also marks full consumers as blocked, so the queue is served again, and this
        # method is called again, as soon as one of them has capacity.
        consumer = queue.consumers.next_consumer()
        return consumer is not None and consumer.priority > LINK_PRIORITY


class HomeLink(_LinkToQueue):
    """The driver of a link from a forwarding queue to the queue's home."""

    @override
    def prepare_source(self, source: Peer, destination: Peer) -> Script[Subscription]:
        spec = self._spec
        yield from self._declare_partitions()
        yield from self._ensure_upstream_queue()
        rewriter = HomeRewriter(spec.settings.trusts_user_id, self._broker.context.link_ids)
        return Subscription(
            spec.upstream_name, rewriter, {HOME_ARGUMENT: spec.cluster}, spec.consumer_tag
        )
