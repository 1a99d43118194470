"""Turns shovel parameters into links, and declares the queues at their ends.

Source: RabbitMQ's `rabbit_shovel_parameters` and `rabbit_amqp091_shovel`.
"""

import json
from collections.abc import Iterator
from hashlib import blake2b
from typing import TYPE_CHECKING, override

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.core.definitions.parameters import Parameter
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import NOT_FOUND
from amqbroker.queues.streams.public import NAME_ARGUMENT
from amqbroker.transfer.relay.scripts import (
    RefusedError,
    Script,
    check_exchange,
    check_queue,
    ensure_queue,
)
from amqbroker.transfer.relay.spec import (
    EndSpec,
    InvalidLinkError,
    LinkDriver,
    LinkId,
    LinkProvider,
    LinkSpec,
    Peer,
    Subscription,
)
from amqbroker.transfer.relay.stream_position import STREAM_OFFSET, StreamPosition
from amqbroker.transfer.relay.uris import Uri
from amqbroker.transfer.shovels.migration import MigrationHooks
from amqbroker.transfer.shovels.own_queue import (
    SHOVEL,
    OwnQueue,
    OwnQueueKeeper,
    QueueCleanUp,
    own_queue_name,
)
from amqbroker.transfer.shovels.rewriter import ShovelRewriter
from amqbroker.transfer.shovels.settings import (
    NEVER,
    QUEUE_LENGTH,
    ShovelEnd,
    ShovelSettings,
    read_settings,
)

if TYPE_CHECKING:
    from pamqp.common import FieldTable


class ShovelProvider(LinkProvider):
    """The provider of one link for each shovel parameter."""

    components = (SHOVEL,)

    @override
    def check(self, vhost: str, component: str, name: str, value: object) -> list[Uri]:
        settings = read_settings(name, value)
        return [*settings.source.spec.uris, *settings.destination.spec.uris]

    @override
    def links(self, broker: Broker, vhost: VirtualHost) -> Iterator[LinkSpec]:
        for (component, name), parameter in list(vhost.parameters.items()):
            if component == SHOVEL:
                yield _spec_of(vhost, name, parameter)

    @override
    def link_of(self, vhost: VirtualHost, component: str, name: str) -> LinkSpec | None:
        parameter = vhost.parameters.get((component, name)) if component == SHOVEL else None
        return None if parameter is None else _spec_of(vhost, name, parameter)


def _spec_of(vhost: VirtualHost, name: str, parameter: Parameter) -> LinkSpec:
    """Return a shovel's specification. Cached, because it is needed after every topology change."""
    if not isinstance(parameter.parsed, LinkSpec):
        parameter.parsed = _parse(LinkId(SHOVEL, vhost.name, name), parameter)
    return parameter.parsed


def _parse(link_id: LinkId, parameter: Parameter) -> LinkSpec:
    try:
        settings = read_settings(link_id.name, json.loads(parameter.text))
    except InvalidLinkError as error:
        return LinkSpec(
            id=link_id,
            parameter=(SHOVEL, link_id.name),
            source=EndSpec(()),
            destination=EndSpec(()),
            is_paused=parameter.is_paused,
            error=str(error),
        )
    source, own_queue = settings.source, None
    if source.exchange is not None:
        own_queue = OwnQueue(
            link=link_id,
            token=parameter.token,
            arguments=source.queue_arguments,
            binding=(source.exchange, source.routing_key or ""),
            former_bindings=parameter.former_bindings,
            generated=parameter.generated_queues,
        )
    return ShovelSpec(
        id=link_id,
        parameter=(SHOVEL, link_id.name),
        source=settings.source.spec,
        destination=settings.destination.spec,
        author=parameter.author,
        is_paused=parameter.is_paused,
        is_temporary=settings.delete_after != NEVER,
        rest_after=settings.rest_after,
        connection_name=f"Shovel {link_id.name}",
        # A stream refuses a consumer with the prefetch count 0, which means unlimited.
        prefetch_count=settings.prefetch_count or (0xFFFF if settings.reads_stream() else 0),
        reconnect_delay_s=settings.reconnect_delay_s,
        details={key.replace("-", "_"): value for key, value in settings.addresses().items()},
        settings=settings,
        own_queue=own_queue,
    )


class ShovelSpec(LinkSpec, frozen=True, kw_only=True):
    """The specification of a valid shovel."""

    settings: ShovelSettings
    own_queue: OwnQueue | None

    @property
    @override
    def progress_key(self) -> str:
        settings = self.settings
        arguments = settings.consumer_arguments
        # An amqbroker source stores the position of a named consumer itself.
        is_stored_there = NAME_ARGUMENT in arguments and self.source.uris[0].is_local
        has_position = self.has_stream_offset or settings.may_read_stream()
        if not self.is_temporary and (is_stored_there or not has_position):
            return ""
        vhosts = (self.source.uris[0].vhost, self.destination.uris[0].vhost)
        start = (sorted(arguments.items()), settings.resume_offset, settings.delete_after)
        text = repr((vhosts, settings.addresses(), start))
        return blake2b(text.encode(), digest_size=8).hexdigest()

    @property
    @override
    def has_stream_offset(self) -> bool:
        return STREAM_OFFSET in self.settings.consumer_arguments

    @property
    @override
    def local_own_queue(self) -> str:
        return "" if self.own_queue is None else own_queue_name(self.id)

    @property
    @override
    def may_generate_queue(self) -> bool:
        return self.own_queue is not None and not all(uri.is_local for uri in self.source.uris)

    @override
    def clean_up_before(self, successor: LinkSpec | None) -> LinkSpec | None:
        spec, queue, is_kept = self, self.own_queue, False
        if queue is None:
            return None
        if isinstance(successor, ShovelSpec) and (next_queue := successor.own_queue):
            is_kept = bool(
                queue.places(self.source.uris) & next_queue.places(successor.source.uris)
            )
            if is_kept:
                # A successor that runs changes the binding itself.
                if not successor.is_paused or next_queue.binding == queue.binding:
                    return None
                spec, queue = successor, next_queue
        return QueueCleanUp(
            id=spec.id,
            parameter=spec.parameter,
            source=spec.source,
            destination=spec.destination,
            author=spec.author,
            is_paused=True,
            connection_name=spec.connection_name,
            queue=queue,
            is_edited=successor is not None,
            is_kept=is_kept,
        )

    @override
    def create_driver(self, broker: Broker) -> LinkDriver:
        return ShovelDriver(broker, self)


class ShovelDriver(LinkDriver):
    """The declarations that a shovel makes at its two ends."""

    def __init__(self, broker: Broker, spec: ShovelSpec) -> None:
        self._broker = broker
        self._id = spec.id
        self._settings = settings = spec.settings
        self._migration = MigrationHooks(settings.migration, broker.context)
        self._keeper = None if spec.own_queue is None else OwnQueueKeeper(broker, spec.own_queue)
        self.collects_early = self._keeper is not None
        if (start := settings.consumer_arguments.get(STREAM_OFFSET)) is not None:
            self.stream_position = StreamPosition(
                start, settings.resume_offset, settings.resume_checksum
            )
        elif settings.may_read_stream():
            self.tentative_position = StreamPosition("next")

    @override
    def prepare_destination(self, destination: Peer) -> Script[None]:
        end = self._settings.destination
        if end.spec.queue:
            yield from _prepare_queue(end, {})
            yield from self._migration.prepare_destination()
        elif end.exchange is not None:
            yield from check_exchange(end.exchange)

    @override
    def declare_source(self, source: Peer) -> Script[None]:
        assert self._keeper is not None
        yield from self._keeper.declare(source)
        yield from self._keeper.bind()

    @override
    def prepare_source(self, source: Peer, destination: Peer) -> Script[Subscription]:
        settings, end = self._settings, self._settings.source
        self.problem = ""
        queue, keeper = end.spec.queue, self._keeper
        if keeper is None:
            yield from self._check_stream_position(source)
            defaults: FieldTable = {"x-queue-type": "stream"} if settings.reads_stream() else {}
            length = yield from _prepare_queue(end, defaults)
            yield from self._migration.look_for_consumers(has_subscribed=False)
        else:
            length = yield from keeper.declare(source)
            queue = keeper.name
            # The waiting messages are forwarded even if their exchange is gone.
            yield from self._bind(keeper) if length else keeper.bind()
        limit = length if settings.delete_after == QUEUE_LENGTH else settings.delete_after
        return Subscription(
            queue,
            self._migration.extend(self._rewriter(source, destination)),
            settings.consumer_arguments,
            settings.consumer_tag,
            limit if isinstance(limit, int) else None,
            is_temporary=keeper is not None and keeper.is_temporary,
        )

    @override
    def wants_messages(self) -> bool:
        return not self.is_yielding()

    @override
    def is_yielding(self) -> bool:
        return self._migration.is_yielding

    @override
    def own_queue(self) -> str:
        return "" if self._keeper is None else self._keeper.name

    @override
    def check_source(self) -> Script[None]:
        yield from self._migration.look_for_consumers(has_subscribed=self.is_consuming)
        if self._keeper is not None and self._broker.now >= self._keeper.bind_at:
            yield from self._bind(self._keeper)

    def _bind(self, keeper: OwnQueueKeeper) -> Script[None]:
        """Bind the queue. Report a refusal, but keep forwarding."""
        try:
            yield from keeper.bind()
            self.problem = ""
        except RefusedError as error:
            self.problem = f"source: {error}"

    def _check_stream_position(self, source: Peer) -> Script[None]:
        """Discard an offset that may belong to a deleted stream with the same name."""
        position = self.stream_position
        if position is None:
            return
        is_named = NAME_ARGUMENT in self._settings.consumer_arguments
        if is_named and source.supports_link_ids:
            # amqbroker uses the offset only if the consumer name is unknown, as in a new stream.
            position.rewind()
            return
        try:
            yield from check_queue(self._settings.source.spec.queue)
        except RefusedError as error:
            if error.code != NOT_FOUND:
                raise
            # A stream whose nodes are down has the same reply code, but keeps its offsets.
            if str(error).startswith("NOT_FOUND - no queue"):
                position.on_stream_missing()

    def _rewriter(self, source: Peer, destination: Peer) -> ShovelRewriter:
        settings, end = self._settings, self._settings.destination
        exchange, routing_key = end.exchange, end.routing_key
        if end.spec.queue:
            keeps_key = end.spec.keeps_address or settings.migration.via_exchange
            exchange, routing_key = (None, None) if keeps_key else ("", end.spec.queue)
        # A moved message may be returning to its queue. A lasting shovel from or to another broker
        # is a publisher instead, whose duplicates are unwanted.
        is_local = source.uri.is_local and destination.uri.is_local
        takes_messages = bool(settings.source.spec.queue) and not settings.reads_stream()
        is_move = takes_messages and (is_local or settings.delete_after != NEVER)
        accepts_known_ids = is_move or settings.migration.accepts_known_ids
        return ShovelRewriter(
            bool(end.spec.queue),
            exchange,
            routing_key,
            settings.publish_properties,
            self._history_entry(source, destination) if settings.adds_forward_headers else None,
            self._broker.context if settings.adds_timestamp_header else None,
            self._broker.context.link_ids,
            source_queue=settings.source.spec.queue,
            is_move=accepts_known_ids and destination.supports_link_ids,
            keeps_redelivered=end.spec.keeps_address,
        )

    def _history_entry(self, source: Peer, destination: Peer) -> FieldTable:
        return {
            "shovelled-by": cluster_name(self._broker),
            "shovel-type": "dynamic",
            "shovel-name": self._id.name,
            "shovel-vhost": self._id.vhost,
            "src-uri": str(source.uri),
            "dest-uri": str(destination.uri),
            **self._settings.addresses(),
        }


def _prepare_queue(end: ShovelEnd, default_arguments: FieldTable) -> Script[int]:
    if end.is_predeclared:
        return check_queue(end.spec.queue)
    return ensure_queue(end.spec.queue, default_arguments | end.queue_arguments)
