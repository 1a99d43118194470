"""Limits the publishes that are buffered for a silent node, and reroutes them if it stays dead.

A publish is *parked* while it waits for the node, or is kept for it (outgoing.py). Once a node's
buffer is full, the connections that have filled it *spill* their publishes for that node to disk
(spill.py). The others, such as an RPC server with one reply, use a reserve. Spilled publishes are
*released* into the buffer when that has room. If the disk cannot take them, their connections are
held instead (sessions/flow/read_ahead.py), and so they are until a node that is back has caught up.

A parked publish whose queue is deleted becomes an *orphan*. It goes to the queues that a hash or
alternate exchange now selects instead, or to a new queue of the same name. Clients declare and
bind that queue only after the deletion, so an orphan waits GRACE_S for each of the two steps.
"""

from collections import deque
from collections.abc import Callable
from typing import Final, final, override

from mypy_extensions import i64

from amqbroker.cluster.clients.outgoing import (
    BUFFERED_BYTES_MAX,
    PARKED_BYTES_MAX,
    PendingPublish,
    PublishBuffer,
    Served,
    added_bytes,
)
from amqbroker.cluster.clients.spill import Spill, SpilledPublish
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import ClusterApi, Publisher, PublishGate, Spoolable, is_unavailable
from amqbroker.core.resources.alarms import NO_WATERMARK
from amqbroker.core.vhost import RoutingResult
from amqbroker.exchanges.base import Exchange, Table
from amqbroker.exchanges.registry import CONSISTENT_HASH, FANOUT, MODULUS_HASH
from amqbroker.message import MANDATORY, Message
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import record
from amqbroker.runtime.scheduler import BYTES_PER_UNIT, METHOD_WORK, Budget, Job
from amqbroker.wire.addresses import split_address
from amqbroker.wire.properties import expiration_ms, headers_of

# A connection that has parked less than this may use the reserve.
LIGHT_BYTES_MAX: Final = PARKED_BYTES_MAX // 16
# The end of the reserve. Publishes in flight can reach BUFFERED_BYTES_MAX before the removal.
RESERVE_END_BYTES: Final = BUFFERED_BYTES_MAX + PARKED_BYTES_MAX // 2
# A connection that parks no more than this, such as a few replies, may go beyond that end.
TINY_BYTES_MAX: Final = LIGHT_BYTES_MAX // 16
TINY_RESERVE_BYTES: Final = PARKED_BYTES_MAX // 2
# Publishers are held once the spill uses this much memory.
SPILL_BYTES_MAX: Final = PARKED_BYTES_MAX // 2
# Spilled publishes are released while their buffer has less than this.
RELEASED_BYTES_MAX: Final = PARKED_BYTES_MAX // 4
# The most that a stop stores on this node's disk. All of it passes through memory.
STORED_BYTES_MAX: Final = 256 * 1024 * 1024
GRACE_S: Final = 3.0


@final
class Routing:
    """The queues to which a message would be routed now."""

    def __init__(self, broker: Broker, queue: Queue, message: Message) -> None:
        self.message = message
        self.queues: list[Queue] = []
        self.served: Served | None = None
        self.is_broadcast = False
        # Whether the route has a hash exchange, or one with an alternate exchange.
        self.has_substitutes = False
        self.passed: list[Exchange] = []
        name, key = split_address(message.address)
        vhost = broker.vhosts.get(_key_of(queue)[0])
        if vhost is None or vhost is not queue.vhost or name not in vhost.exchanges:
            return
        self._broker, self._vhost = broker, vhost
        self._headers: Table = dict(headers_of(message.header) or {})
        self._keys = [key]
        for copies in (self._headers.get("CC"), self._headers.get("BCC")):
            if isinstance(copies, list):
                self._keys.extend([each for each in copies if isinstance(each, str)])
        result = self._route_from(vhost.exchanges[name])
        self.queues, self.passed = list(dict.fromkeys(result.queues)), result.passed
        self.is_broadcast = len(self.queues) > 1 or vhost.exchanges[name].type_name == FANOUT
        for visited in result.visited_exchanges:
            each = vhost.exchanges.get(visited)
            if each is not None and (each.alternate or _hashes(each)):
                self.has_substitutes = True

    def _route_from(self, exchange: Exchange) -> RoutingResult:
        vhost = self._vhost
        result = vhost.find_queues(exchange, self._keys, self._headers, self.message.header)
        self._broker.budget.charge(METHOD_WORK + len(result.queues) + vhost.take_routing_work())
        return result

    def substitutes(self, lost: Queue, served: Served) -> list[Queue]:
        """Return the queues that take the place of a deleted one.

        A subscriber that was bound after the publish is none of them, and does not keep the message
        from an alternate exchange. It would get the message behind newer ones.
        """
        found = [each for each in self.queues if each.name == lost.name]
        passed = served.passed or []
        for exchange in self.passed if self.has_substitutes else []:
            alternate = self._vhost.exchanges.get(exchange.alternate or "")
            if _hashes(exchange):
                found += self._route_from(exchange).queues
            elif exchange.alternate and alternate is not None and alternate not in passed:
                reached = self._route_from(exchange).queues
                if not any(e in served.routed or e.name == lost.name for e in reached):
                    found += self._route_from(alternate).queues
        return found


def _hashes(exchange: Exchange) -> bool:
    return exchange.routing_type in (CONSISTENT_HASH, MODULUS_HASH)


def _key_of(queue: Queue) -> tuple[str, str]:
    assert queue.vhost is not None, queue.name
    return queue.vhost.name, queue.name


def _has_expired(queue: Queue, message: Message, age_ms: int) -> bool:
    """Return whether a queue would have dropped a message, had it arrived `age_ms` ago."""
    if queue.rules.dead_letter_exchange is not None or queue.rules.schedule_header:
        return False
    if queue.has_delivery_time(message):
        return False
    own_ms, queue_ms = int(expiration_ms(message.header)), int(queue.rules.message_ttl_ms)
    return 0 <= own_ms < age_ms or 0 <= queue_ms < age_ms


def _drop(orphan: PendingPublish) -> None:
    """Return an orphan to its publisher, or else count it as lost."""
    publisher, is_mandatory = orphan.publisher, orphan.message.bits & MANDATORY != 0
    if publisher is None or not (is_mandatory and publisher.on_unroutable(orphan.message)):
        record(orphan.queue, reasons.NODE_LOST, 1)


@final
class _Orphans:
    """The orphans of one queue name, oldest first."""

    def __init__(self, ends_at: float) -> None:
        self.ends_at = ends_at
        # Those that the current search has yet to reach, and those for which it found no queue.
        self.due: deque[PendingPublish] = deque()
        self.homeless: deque[PendingPublish] = deque()
        # The id and binding count of the queue of that name when the search began.
        self.searched_for = (0, 0)


@final
class ParkedPublishes(PublishGate):
    """The cluster's `gate` while any publish is parked or orphaned."""

    def __init__(
        self,
        broker: Broker,
        buffers: dict[str, PublishBuffer],
        publish: Callable[[Queue, Message], None],
        unspill: Callable[[Queue, SpilledPublish, bool], None],
    ) -> None:
        super().__init__()
        self._broker = broker
        self._buffers = buffers
        self._publish = publish
        self._unspill = unspill
        self._spill = Spill()
        # Whether a stop is moving the spill into the buffers, which it then stores.
        self.is_storing = False
        self.released_count = 0
        self._bytes_by_client: dict[int, int] = {}
        # The clients that are held for a full buffer, and those whose messages can be rerouted.
        self._held_clients: dict[int, None] = {}
        self._rerouted_clients: dict[int, None] = {}
        # The deleted queues that have spilled publishes, each with the end of its grace period.
        self._lost: dict[Queue, float] = {}
        self._lost_keys: dict[tuple[str, str], None] = {}
        # Whether any message of a queue in `_lost` has been rerouted.
        self._is_rerouting_lost = False
        self._last_parked: PendingPublish | None = None
        self._routing: Routing | None = None
        # Messages with the same route share one set, which can have thousands of queues.
        self._queue_sets: dict[frozenset[Queue], frozenset[Queue]] = {}
        self._orphans: dict[tuple[str, str], _Orphans] = {}
        # Whether a queue with parked publishes was deleted since the last tick, and whether
        # orphans from a buffer have yet to be routed.
        self._has_new_deletions = self._has_new_orphans = False
        self._job = _Rerouting(broker, self)

    def routing_of(self, queue: Queue, message: Message) -> Routing:
        """Route a message, once for all its queues."""
        if self._routing is None or self._routing.message is not message:
            self._routing = Routing(self._broker, queue, message)
        return self._routing

    def add(self, buffer: PublishBuffer, pending: PendingPublish, *, is_kept: bool) -> None:
        """Park a buffered publish."""
        client_id = 0 if pending.publisher is None else pending.publisher.client_id
        self._charge(client_id, int(added_bytes(self._last_parked, pending)))
        self._last_parked = pending
        if not pending.queue.durable:
            pending.served = self._served(client_id, pending.queue, pending.message)
        buffer.park(pending, is_kept)

    def _charge(self, client_id: int, size: int) -> None:
        self._bytes_by_client[client_id] = self._bytes_by_client.get(client_id, 0) + size
        assert self._broker.cluster is not None
        self._broker.cluster.gate = self

    def _served(self, client_id: int, queue: Queue, message: Message) -> Served:
        routing = self.routing_of(queue, message)
        if routing.served is None:
            routing.served = self._new_served(routing.queues, routing)
        if routing.has_substitutes:
            self._rerouted_clients[client_id] = None
        return routing.served

    def _new_served(self, routed: list[Queue], routing: Routing) -> Served:
        queues = frozenset(routed)
        passed = routing.passed if routing.has_substitutes else None
        return Served(self._queue_sets.setdefault(queues, queues), passed, self._broker.now)

    def _parked_bytes(self, queue: Queue) -> i64:
        buffer = self._buffers.get(queue.leader)
        return 0 if buffer is None or buffer.parked_count == 0 else buffer.bytes

    @override
    def is_full(self, queue: Queue) -> bool:
        return self._parked_bytes(queue) >= PARKED_BYTES_MAX

    def is_exhausted(self, queue: Queue) -> bool:
        """Return whether the reserve is full too."""
        return self._parked_bytes(queue) >= RESERVE_END_BYTES

    def _bytes_max(self, client_id: int, message: Message) -> int:
        """Return the size of a buffer at which it takes no more of a client's publishes."""
        size = self._bytes_by_client.get(client_id, 0)
        bytes_max = PARKED_BYTES_MAX if size > LIGHT_BYTES_MAX else RESERVE_END_BYTES
        is_tiny = size + int(message.cost) <= TINY_BYTES_MAX
        return bytes_max + TINY_RESERVE_BYTES if is_tiny else bytes_max

    @override
    def must_hold(self, client_id: int, message: Message, queues: list[Queue]) -> bool:
        size, cluster = self._bytes_by_client.get(client_id, 0), self._broker.cluster
        assert cluster is not None
        # Later publishes must not overtake orphans, or be dropped just before their queue returns.
        is_unroutable = not queues and message.bits & MANDATORY == 0
        is_at_risk = is_unroutable or client_id in self._held_clients
        is_routing = self._has_new_deletions or self._has_new_orphans
        if size > 0 and (is_routing or (is_at_risk and bool(self._orphans or self._lost))):
            return True
        if self._is_rerouting_lost and client_id in self._rerouted_clients:
            return True
        bytes_max = self._bytes_max(client_id, message)
        for queue in queues:
            if self._lacks_room(cluster, queue, bytes_max, size > LIGHT_BYTES_MAX):
                self._held_clients[client_id] = None
                return True
            if (self._orphans or self._lost_keys) and self._is_due(_key_of(queue)):
                return True
        self._held_clients.pop(client_id, None)
        return False

    def _lacks_room(
        self, cluster: ClusterApi, queue: Queue, bytes_max: int, is_heavy: bool
    ) -> bool:
        size, spill = int(self._parked_bytes(queue)), self._spill
        if queue in spill.cursors:
            if cluster.is_member(queue.leader) and (is_heavy or queue.is_served()):
                return True
            size += spill.memory_bytes
        if size < bytes_max:
            return False
        if is_unavailable(cluster, queue) and not any(
            map(cluster.is_member, cluster.holders(queue))
        ):
            return False
        can_spill = queue.placement is None and not cluster.is_member(queue.leader)
        return not can_spill or spill.memory_bytes >= SPILL_BYTES_MAX

    # The spill.

    @override
    def has_spilled(self, queue: Queue) -> bool:
        return queue in self._spill.cursors

    def spilled_nodes(self) -> set[str]:
        return {each.leader for each in self._spill.cursors if not each.deleted}

    @override
    def unspooled(self) -> deque[Spoolable]:
        return self._spill.unspooled()

    def must_spill(self, queue: Queue, message: Message, publisher: Publisher | None) -> bool:
        """Return whether a client's publish to a silent node's queue belongs in the spill."""
        if publisher is None or publisher.client_id == 0:
            return False
        if self.has_spilled(queue):
            return True
        is_full = self._parked_bytes(queue) >= self._bytes_max(publisher.client_id, message)
        return is_full and queue.placement is None

    def must_follow_spilled(self, queue: Queue, publisher: Publisher | None) -> bool:
        """Return whether a publish to a node that is back could overtake a spilled one."""
        if publisher is None or publisher.client_id == 0 or not self.has_spilled(queue):
            return False
        return not (queue.deleted or (queue.durable and publisher.is_transactional()))

    def spill(
        self,
        queue: Queue,
        message: Message,
        flags: i64,
        publisher: Publisher | None,
        sequence: i64,
        is_kept: bool,
    ) -> i64:
        """Spill a publish, and return 0, because its confirm waits for no journal position."""
        assert publisher is not None, queue.name
        record = self._spill.record_for(queue, message, publisher, sequence, flags)
        if not (record.kept or record.waiting):
            self._charge(publisher.client_id, int(message.cost))
        if not queue.durable:
            record.served = self._served(publisher.client_id, queue, message)
        (record.kept if is_kept else record.waiting).append(queue)
        if sequence != 0 and not is_kept:
            publisher.defer_confirm(sequence)
        return 0

    def _has_room(self, queue: Queue) -> bool:
        """Return whether a queue's spilled publishes may be released."""
        if queue.deleted:
            return not self._has_new_deletions and _key_of(queue) not in self._orphans
        if self._parked_bytes(queue) < RELEASED_BYTES_MAX:
            return True
        return self.is_storing and self._can_store_more()

    def _can_store_more(self) -> bool:
        size = sum([int(each.bytes) for each in self._buffers.values()])
        watermark = int(self._broker.alarms.memory_watermark)
        # The journal's write needs several copies.
        return size < STORED_BYTES_MAX and (watermark == NO_WATERMARK or size < watermark // 4)

    def can_release(self) -> bool:
        may_release = self.is_storing or not self._broker.context.is_cut_off
        return may_release and any(map(self._has_room, self._spill.cursors))

    def release(self, budget: Budget) -> bool:
        """Release some spilled publishes, and return whether there were any."""
        self._lost = {each: at for each, at in self._lost.items() if self._has_orphans(each)}
        self._lost_keys = dict.fromkeys([_key_of(each) for each in self._lost])
        self._is_rerouting_lost = self._is_rerouting_lost and bool(self._lost)
        queues = [each for each in self._spill.cursors if self._has_room(each)]
        budget.charge(len(self._spill.cursors))
        if queues:
            self._spill.release(queues, self._release_one)
            # These orphans hold only the publishers that could overtake them.
            self._has_new_orphans = False
        return bool(queues)

    def _has_orphans(self, queue: Queue) -> bool:
        return self.has_spilled(queue) or _key_of(queue) in self._orphans

    def _release_one(self, record: SpilledPublish) -> bool:
        for queue in record.kept:
            self._unspill(queue, record, True)
        for queue in record.waiting:
            self._unspill(queue, record, False)
        self.released_count += 1
        budget = self._broker.budget
        budget.charge(1 + len(record.kept) + len(record.waiting))
        budget.charge(record.message.cost // BYTES_PER_UNIT)
        return not budget.is_spent()

    def schedule(self) -> bool:
        """Continue with the spilled publishes and the orphans, and return whether there are any."""
        has_work = bool(self._orphans or self._spill.cursors or self._lost)
        if has_work:
            self._job.schedule()
        return has_work

    # Orphans.

    def queue_deleted(self, queue: Queue) -> None:
        if self.has_spilled(queue):
            self._lost[queue] = self._broker.now + GRACE_S
            self._lost_keys[_key_of(queue)] = None
        if self.has_spilled(queue) or self._parked_bytes(queue) > 0:
            self._has_new_deletions = True

    def add_orphan(self, pending: PendingPublish) -> None:
        key = _key_of(pending.queue)
        if key not in self._orphans:
            self._orphans[key] = _Orphans(self._lost.get(pending.queue, self._broker.now + GRACE_S))
        self._orphans[key].due.append(pending)
        self._has_new_orphans = True

    def add_late_orphan(self, queue: Queue, message: Message) -> None:
        """Take over a dead letter that was still in its source when its target was deleted."""
        pending = PendingPublish(0, queue, message, 0, 0, None, 0)
        routing = Routing(self._broker, queue, message)
        routed = [each for each in routing.queues if each.name != queue.name]
        pending.served = self._new_served(routed, routing)
        self.add_orphan(pending)
        assert self._broker.cluster is not None
        self._broker.cluster.gate = self

    def tick(self) -> None:
        """Continue once the buffers have given up the publishes of deleted queues."""
        cluster = self._broker.cluster
        self._routing = self._last_parked = None
        self._has_new_deletions = False
        if cluster is None or cluster.gate is None:
            return
        if not (self.schedule() or any(e.parked_count > 0 for e in self._buffers.values())):
            cluster.gate, self._bytes_by_client, self._queue_sets = None, {}, {}
            self._held_clients, self._rerouted_clients = {}, {}
        self.changed.notify()

    def _successor(self, key: tuple[str, str]) -> tuple[int, int]:
        vhost = self._broker.vhosts.get(key[0])
        queue = None if vhost is None else vhost.queues.get(key[1])
        if vhost is None or queue is None:
            return 0, 0
        return int(queue.id), vhost.binding_count_of(queue)

    def _is_due(self, key: tuple[str, str]) -> bool:
        orphans = self._orphans.get(key)
        if orphans is None or key in self._lost_keys:
            return key in self._lost_keys
        return bool(orphans.due) or orphans.searched_for != self._successor(key)

    def reroute(self, budget: Budget) -> bool:
        """Route the orphans that are due, and drop the overdue. Return whether work remains."""
        for key, orphans in list(self._orphans.items()):
            successor = self._successor(key)
            if orphans.searched_for != successor:
                orphans.searched_for = successor
                orphans.homeless.extend(orphans.due)
                orphans.due, orphans.homeless = orphans.homeless, deque()
            while orphans.due:
                if not budget.take_one():
                    return True
                pending = orphans.due.popleft()
                if not self._reroute(pending, successor[0] != 0):
                    orphans.homeless.append(pending)
            ends_at = orphans.ends_at + (GRACE_S if successor[0] != 0 else 0.0)
            while orphans.homeless and self._broker.now >= ends_at:
                if not budget.take_one():
                    return True
                _drop(orphans.homeless.popleft())
            if not orphans.homeless:
                del self._orphans[key]
        self._has_new_orphans = False
        self.changed.notify()
        return False

    def _reroute(self, pending: PendingPublish, has_successor: bool) -> bool:
        """Publish an orphan to the queues that replace its own, and return whether any does."""
        served = pending.served
        assert served is not None, pending.queue.name
        if not (has_successor or served.passed is not None):
            # Routing a broadcast again for each dead subscriber would take quadratic time.
            return False
        routing = Routing(self._broker, pending.queue, pending.message)
        age_ms = int((self._broker.now - served.parked_at) * 1000)
        is_replaced = False
        for queue in routing.substitutes(pending.queue, served):
            if queue in served.routed or _has_expired(queue, pending.message, age_ms):
                continue
            is_replaced = True
            self._is_rerouting_lost = self._is_rerouting_lost or pending.queue in self._lost
            if queue not in served.rerouted:
                served.rerouted[queue] = None
                self._publish(queue, pending.message)
        return is_replaced


@final
class _Rerouting(Job):
    def __init__(self, broker: Broker, parked: ParkedPublishes) -> None:
        super().__init__(broker.scheduler.commands)
        self._broker = broker
        self._parked = parked

    @override
    def step(self, budget: Budget) -> bool:
        if self._broker.context.is_cut_off:
            return self._parked.is_storing and self._parked.release(budget)
        return self._parked.reroute(budget) or self._parked.release(budget)
