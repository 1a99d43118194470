"""One broker node without I/O: the same calls, in the same order, give the same outputs.

The edges call these methods from one thread and then drain the outputs. No method awaits, reads a
clock, or raises for what a client or a disk did. `now` is a monotonic time in seconds that never
goes back, read once a turn; made-up names come from the `random.Random` given at the start.

A turn: every input that is there, `end_turn` once, then the edge takes the outputs of `outputs()`,
the journal's batch from `take_batch()`, the password checks and the log lines.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final, final

from mypy_extensions import i64

from amqbroker import log
from amqbroker.auth.certificates import TlsPeer
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.sasl import MECHANISMS, offered_to
from amqbroker.auth.users import UserStore
from amqbroker.cluster.cluster import Cluster
from amqbroker.cluster.gateway import ClusterGateway
from amqbroker.cluster.join import Identity, join
from amqbroker.config import Config
from amqbroker.core import full_disk
from amqbroker.core.apply_config import apply_changes, apply_config
from amqbroker.core.broker import Broker
from amqbroker.core.compaction import empty_file, empty_sparse_file
from amqbroker.core.memory_usage import MemoryUsage, take_account
from amqbroker.core.page_out import relieve, store_some
from amqbroker.core.recovery import restore
from amqbroker.errors import INTERNAL_ERROR, ConnectionException, broken_journal
from amqbroker.message import Entry
from amqbroker.queues.expiry import clock_was_set
from amqbroker.queues.memory import ReadRequest
from amqbroker.queues.paging import messages_read
from amqbroker.queues.queue import last_served
from amqbroker.queues.waiting import Waiting
from amqbroker.queues.watermark import advance_watermarks
from amqbroker.sessions import connection_methods, read_ahead
from amqbroker.sessions.blocking import Watch
from amqbroker.sessions.client import CLOSING, DONE, Client
from amqbroker.store.journal import RELIEF, Batch, Journal
from amqbroker.store.recovery import Recovered
from amqbroker.wire.handshake import Offer, server_properties
from amqbroker.wire.outbox import Piece

# So long after consumers were outrun their acks may be on the way.
OUTRUN_S: Final = 0.001

# A clock that is further from the monotonic one than it was was set, or the machine slept.
CLOCK_STEP_S: Final = 0.1


@final
class PeerInfo:
    """The addresses of a new connection, and the offers of its listener.

    No `mechanisms` are the usual ones; `tls` is None on a connection without.
    """

    __slots__ = ("host", "local_host", "local_port", "mechanisms", "port", "tls")

    def __init__(
        self,
        host: str,
        port: int,
        local_host: str,
        local_port: int,
        mechanisms: tuple[str, ...] = (),
        tls: TlsPeer | None = None,
    ) -> None:
        self.host = host
        self.port = port
        self.local_host = local_host
        self.local_port = local_port
        self.mechanisms = mechanisms
        self.tls = tls

    def __str__(self) -> str:
        return f"{self.host}:{self.port} -> {self.local_host}:{self.local_port}"


@final
class Counts:
    """How much there is of everything."""

    def __init__(self) -> None:
        self.connections = 0
        self.vhosts = 0
        self.queues = 0
        # Messages that wait, and those that were delivered and not settled.
        self.ready = 0
        self.unacked = 0
        # Why publishers are blocked; empty if they are not.
        self.alarm = ""


@final
class Node:
    """All of a broker but its sockets, files and clock."""

    def __init__(
        self,
        config: Config,
        journal: Journal,
        recovered: Recovered | None,
        random: Random,
        now: float,
        clock: Callable[[], float] | None = None,
        identity: Identity | None = None,
    ) -> None:
        """`clock` tells the time of day, in seconds since 1970. A node of a cluster has an
        `identity`."""
        users = UserStore([], config.loopback_users)
        self._broker = Broker(config, make_offer(config), users, journal, random)
        self._broker.now = now
        self._broker.turn.clock = clock
        self._clock_ahead = 0.0 if clock is None else clock() - now
        self._journal = journal
        journal.settle_delay_s = config.store.settle_delay_ms / 1000
        self._base_bytes = 0
        # Whether clients can connect: not while it joins a cluster.
        self.serves = False
        self._batch_bytes: i64 = 0
        self._alarm_watch = Watch(self._broker)
        if recovered is not None:
            restore(self._broker, recovered)
        self.cluster: Cluster | None = None
        self._others: ClusterGateway | None = None
        if identity is None:
            apply_config(self._broker)
        else:
            numbers = {} if recovered is None else recovered.numbers
            self.cluster, self._others = join(self._broker, identity, numbers)

    # Inputs.

    def client_connected(self, connection_id: int, peer: PeerInfo, now: float) -> None:
        """A socket was accepted."""
        self._broker.now = now
        client = Client(self._broker, connection_id, str(peer), peer.host, now, peer.tls)
        if peer.mechanisms:
            client.offer(
                offered_to(peer.mechanisms, peer.tls is not None and peer.tls.has_certificate)
            )
        self._broker.clients[connection_id] = client

    def client_received(self, connection_id: int, data: bytes, now: float) -> None:
        """A socket was read."""
        self._broker.now = now
        self._broker.clients[connection_id].receive(data)

    def client_ended(self, connection_id: int, now: float) -> bool:
        """The peer sends no more, not even close-ok; True if it is owed the end of a close, or the
        answers to input that still waits."""
        self._broker.now = now
        client = self._broker.clients[connection_id]
        if client.state == CLOSING:
            client.finish()
        return client.state == DONE or read_ahead.depart(client, has_socket=True)

    def client_last_heard(self, connection_id: int, seconds: float, now: float) -> None:
        """Word of a connection of `take_unheard`: its last bytes came so long ago."""
        self._broker.now = now
        self._broker.clients[connection_id].last_heard(seconds)

    def client_stalled(self, connection_id: int, seconds: float, now: float) -> None:
        """Bytes wait for a client, and for so long its socket has accepted none."""
        self._broker.now = now
        client = self._broker.clients[connection_id]
        if client.state != DONE:
            client.give_up(
                f"accepted no bytes for {seconds:.0f} s",
                "Messages or answers wait for the client, and it does not read them: it hangs, or "
                "its network is gone",
            )

    def client_broke(self, connection_id: int, now: float) -> None:
        """A bug of the broker's showed on this connection: 541."""
        self._broker.now = now
        client = self._broker.clients[connection_id]
        if client.state != DONE:
            client.close(
                ConnectionException(
                    INTERNAL_ERROR, "an internal error occurred, see the broker's log"
                )
            )

    def client_lost(self, connection_id: int, reason: str, now: float) -> None:
        """A socket is closed, by either side; `reason` is what the edge knows, empty for a plain
        end of stream. Input that still waits is carried out later."""
        broker = self._broker
        broker.now = now
        client = broker.clients[connection_id]
        stays = read_ahead.depart(client, has_socket=False)
        client.log_loss(reason)
        if not stays:
            del broker.clients[connection_id]
            client.lost()

    def password_checked(self, check: PasswordCheck, right: bool, now: float) -> None:
        """A PasswordCheck was carried out."""
        self._broker.now = now
        client = self._broker.clients.get(check.connection_id)
        if client is not None:
            connection_methods.password_checked(client, check, right)

    def journal_synced(self, position: int) -> None:
        """The batch of this position is durable, and all before it."""
        self._journal.synced(position)
        self._broker.alarms.disk_written(self._batch_bytes)
        if position != RELIEF:
            self._after_sync()

    def messages_read(
        self, request: ReadRequest, data: bytes | None, reason: str, now: float
    ) -> None:
        """A ReadRequest was carried out; no data means that it failed, for this reason."""
        self._broker.now = now
        messages_read(self._broker.turn, request, data, reason)

    def journal_refused(self, reason: str, now: float) -> None:
        """The disk is full: the batch waits for room, publishers are blocked, consumers go on."""
        self._broker.now = now
        full_disk.refused(self._broker, reason)
        if self._journal.broken:
            self.journal_failed(reason)

    def journal_failed(self, reason: str) -> None:
        """The disk failed: nothing is confirmed any more, publishers are blocked."""
        broker = self._broker
        self._journal.failed(reason)
        broker.memory.stored_ended(False)
        broker.alarms.disk_full = True
        broker.alarms_changed()
        broker.log(
            log.ERROR,
            f"the journal cannot be written: {reason}. Publishers are blocked, and the broker "
            "confirms no more messages; all confirmed ones are on disk. Repair the disk and "
            "restart the broker",
        )
        for channel in broker.unconfirmed:
            channel.confirms_waiting = False
            channel.confirms_changed()
        broker.unconfirmed = []
        self._let_part()
        waiting = broker.waiting
        broker.waiting = []
        for channel in waiting:
            client = channel.client
            if channel.waiting_position > 0 and not client.is_closing():
                client.close(broken_journal())

    def limit_memory(self, watermark_bytes: int, queue_bytes_max: int) -> None:
        """Publishers are blocked while more than `watermark_bytes` are in use; messages of queues
        go to disk beyond `queue_bytes_max`."""
        self._broker.alarms.memory_watermark = watermark_bytes
        self._broker.memory.bytes_max = queue_bytes_max
        self._broker.turn.blocked_quota.limit_to(watermark_bytes)
        self._broker.turn.delayed_quota.limit_to(watermark_bytes)

    def limit_disk(self, free_bytes: int) -> None:
        """Publishers are blocked while the disk takes less than this."""
        self._broker.alarms.disk_free_limit = free_bytes

    def reconfigure(self, config: Config, now: float) -> int:
        """Another configuration holds: for connections that come, and at once for users, virtual
        hosts and consumer timeouts. The journal position to wait for."""
        broker = self._broker
        broker.now = now
        before = broker.config
        broker.config = config
        broker.offer = make_offer(config)
        broker.users.loopback_users = dict.fromkeys(config.loopback_users, True)
        if config.limits.consumer_timeout_ms != before.limits.consumer_timeout_ms:
            broker.change_consumer_timeout(config.limits.consumer_timeout_ms)
        if self.cluster is not None:
            # Users and virtual hosts are the cluster's: `ctl reload` asks the controller.
            return 0
        return apply_changes(broker, before)

    def serving(self, resident_bytes: int) -> None:
        """The process has so much memory as it begins to serve: the base of the account."""
        self.serves = True
        self._base_bytes = max(0, resident_bytes - take_account(self._broker, 0).total())

    def memory_measured(self, resident_bytes: int, now: float) -> None:
        """The process has so much memory."""
        self._broker.now = now
        account, alarms = self.memory_account(), self._broker.alarms
        alarms.id_bytes, alarms.most_ids = account.ids, account.most_ids
        alarms.measure_memory(resident_bytes, account.used())
        self._broker.alarms_changed()

    def look_at_clock(self, now: float) -> None:
        """Once a second: was the clock set, or did the machine sleep? Then messages expire at
        another monotonic time than their queues have set timers for."""
        self._broker.now = now
        turn = self._broker.turn
        step = 0.0 if turn.clock is None else turn.clock() - now - self._clock_ahead
        if abs(step) < CLOCK_STEP_S:
            return
        self._clock_ahead += step
        if self._broker.others is not None:
            # What the nodes of a cluster have agreed on does not change with one clock.
            turn.clock_behind -= step
            return
        for queue in self._broker.all_queues():
            clock_was_set(queue, step)

    def disk_measured(self, free_bytes: int, now: float) -> None:
        """The disk takes so much more."""
        self._broker.now = now
        self._broker.alarms.measure_disk(free_bytes, self._broker.bytes_for_disk())
        self._broker.memory.disk_measured(free_bytes)
        self._broker.alarms_changed()

    def is_disk_filling(self) -> bool:
        """Whether the disk must be measured now, as much was written since the last time."""
        return self._broker.alarms.is_disk_filling(self._broker.bytes_for_disk())

    def end_turn(self, now: float) -> None:
        """Deliveries and confirms of this turn, once."""
        broker = self._broker
        broker.now = now
        if self._others is not None and self._others.progress():
            self._look_again()
        elif broker.turn.uncommitted:
            advance_watermarks(broker.turn)
        if broker.alarms.are_new:
            self._alarm_watch.alarms_changed()
        if broker.halted and not broker.must_publishers_wait():
            broker.works.extend(broker.halted)
            broker.halted = []
        if broker.works:
            self._go_on()
        if broker.dead_letters.has_work():
            broker.dead_letters.work()
        broker.turn.is_cut_off = self._is_cut_off()
        if broker.turn.queues and not broker.turn.is_cut_off:
            self._serve_queues()
        broker.turn.work = 0
        if broker.memory.is_short():
            relieve(broker)
        if broker.confirming:
            self._confirm()
        if self._others is not None:
            self._others.end_turn()

    def _confirm(self) -> None:
        """Answer publishers whose messages are where they must be."""
        broker = self._broker
        channels = broker.confirming
        broker.confirming = []
        reached = broker.reached()
        for channel in channels:
            channel.confirms_due = False
            confirms = channel.confirms
            if confirms is None:
                continue
            if confirms.flush(channel.client.output, channel.number, reached):
                channel.client.mark_output()
            if self._journal.broken and confirms.pending():
                confirms.refuse_pending(channel.client.output, channel.number)
                channel.client.mark_output()
            elif confirms.pending() and not channel.confirms_waiting:
                channel.confirms_waiting = True
                broker.unconfirmed.append(channel)

    def _go_on(self) -> None:
        """With what earlier turns had no time for, one after the other."""
        broker = self._broker
        turn = broker.turn
        works = broker.works
        broker.works = []
        turn.work = 0
        done = 0
        for work in works:
            work.go_on()
            done += 1
            if turn.work >= turn.work_max:
                break
        broker.works = works[done:] + broker.works

    def _serve_queues(self) -> None:
        """Deliveries of this turn, and what rules want gone. If it is too much, who waited longest
        is first in the next turn."""
        broker = self._broker
        turn = broker.turn
        memory = broker.memory
        queues = turn.queues
        turn.queues = []
        # Queues may share a channel's limit and an output buffer: who waited longest is first.
        if len(queues) > 1:
            queues.sort(key=last_served)
        turn.work = 0
        done = 0
        for queue in queues:
            if queue.consumers.waiting_gets:
                queue.answer_gets()
            if queue.deliver() and not queue.deleted:
                queue.wake()
            if broker.dead_letters.blocked:
                broker.dead_letters.look_at(queue)
            if queue.levels is None:
                memory.look_at(queue.line)
            else:
                for line in queue.levels:
                    memory.look_at(line)
            done += 1
            if turn.work >= turn.work_max:
                break
        if done < len(queues):
            turn.queues.extend(queues[done:])
        if memory.behind:
            memory.write_behind(self._disk_takes_more())

    def _after_sync(self) -> None:
        """A batch is on disk."""
        full_disk.look_again(self._broker)
        self._broker.memory.stored_ended(True)
        self._look_again()

    def _look_again(self) -> None:
        """Look again at everyone who waits for the journal, or for other nodes."""
        broker = self._broker
        if broker.turn.uncommitted:
            advance_watermarks(broker.turn)
        reached = broker.reached()
        if self._journal.changed:
            self._journal.forget(reached)
        broker.dead_letters.synced(reached)
        if broker.unconfirmed:
            channels = broker.unconfirmed
            broker.unconfirmed = []
            for channel in channels:
                channel.confirms_waiting = False
                channel.confirms_changed()
        self._let_part()
        if broker.waiting:
            waiting = broker.waiting
            broker.waiting = []
            for channel in waiting:
                if channel.waiting_position == 0:
                    continue
                if broker.is_durable(channel.waiting_position):
                    channel.client.resume(channel)
                else:
                    broker.waiting.append(channel)

    def _let_part(self) -> None:
        """Look again at the clients that want to go."""
        parting = self._broker.parting
        self._broker.parting = []
        for client in parting:
            if client.state != DONE:
                client.closed_by_peer(0, "")

    def has_work(self) -> bool:
        """Whether another `settle` has something to do without a further input."""
        broker = self._broker
        if broker.confirming or broker.works or (broker.turn.queues and not self._is_cut_off()):
            return True
        return broker.dead_letters.has_work() or any(client.proxy_for for client in broker.outputs)

    def next_deadline(self) -> float | None:
        """When `on_time` must be called next; None if there is nothing to wait for."""
        timer = self._broker.timers.next_deadline()
        batch = self._journal.deadline()
        if timer is None or batch is None:
            return batch if timer is None else timer
        return min(timer, batch)

    def on_time(self, now: float) -> None:
        """A deadline passed."""
        self._broker.now = now
        self._broker.timers.fire(now)

    def shut_down(self, reason: str, now: float) -> None:
        """Close every connection with 320."""
        self._broker.now = now
        read_ahead.flush_all(self._broker)
        for client in self._broker.own_clients():
            client.force_close(f"broker forced connection closure with reason '{reason}'")

    def stop(self, now: float) -> bool:
        """The last words of a clean stop, once all connections are gone; False if none can be said.

        They say which messages were delivered before.
        """
        if self._journal.broken:
            return False
        self._broker.now = now
        while self._broker.works:
            self._go_on()
        redelivered: list[Entry] = []
        for line in self._broker.all_lines():
            if line.log is not None:
                redelivered.extend([entry for entry in line.ready.entries() if entry.redelivered])
        for holder in self._broker.holders():
            if isinstance(holder, Waiting):
                redelivered.extend([entry for entry in holder.held() if entry.redelivered])
        redelivered.extend(self._broker.dead_letters.entries())
        for queue in self._broker.all_queues():
            redelivered.extend(queue.loading_dead_letters())
        self._journal.stop(redelivered)
        return True

    # Outputs.

    def outputs(self) -> list[int]:
        """The connections that have bytes to send or must be closed, since the last call."""
        clients = self._broker.outputs
        # What clients of other nodes get goes with the next turn.
        self._broker.outputs = [client for client in clients if client.proxy_for]
        return [client.id for client in clients if not client.proxy_for]

    def take_output(self, connection_id: int) -> list[Piece]:
        """Take the bytes that wait to be sent on a connection, large bodies in pieces of their
        own."""
        client = self._broker.clients.get(connection_id)
        return [] if client is None else client.take_output()

    def take_unheard(self) -> list[int]:
        """Connections that are not read now, and whose heartbeats are due; each is answered with
        `client_last_heard`."""
        unheard = self._broker.unheard
        self._broker.unheard = []
        return unheard

    def awaits_large_frame(self, connection_id: int) -> bool:
        """Whether a frame that is too large for a small read is under way on this connection."""
        client = self._broker.clients.get(connection_id)
        return client is not None and client.parser.awaits_large_frame()

    def must_close(self, connection_id: int) -> bool:
        """Whether the edge must close the socket once the output is sent."""
        client = self._broker.clients.get(connection_id)
        return client is None or client.state == DONE or client.is_hung

    def must_reset(self, connection_id: int) -> bool:
        """Whether the edge must close it with a reset, as the client does not listen."""
        client = self._broker.clients.get(connection_id)
        return client is not None and client.is_hung

    def must_pause(self, connection_id: int) -> bool:
        """Whether the edge must not read from this connection for now."""
        client = self._broker.clients.get(connection_id)
        return self._is_cut_off() or (client is not None and client.must_pause())

    def _is_cut_off(self) -> bool:
        """Whether clients must wait and get nothing, as others may have gone on without this
        node."""
        return self._others is not None and self._others.is_cut_off()

    def must_yield(self, connection_id: int) -> bool:
        """Whether this connection publishes while other clients' consumers wait for their sockets,
        or for their acks to get here: let those get ahead."""
        broker = self._broker
        client = broker.clients.get(connection_id)
        if client is None or not client.publishes:
            return False
        others = broker.awaiting_room - (1 if client.awaits_room else 0)
        return others > 0 or broker.now - broker.turn.outrun_at < OUTRUN_S

    def take_batch(self, now: float) -> Batch | None:
        """Take the batch that the journal has to write now; `journal_synced`, `journal_refused` or
        `journal_failed` must follow."""
        journal = self._journal
        if self._others is not None:
            self._others.numbers.write_down()
        if journal.is_idle():
            remembering, self._broker.turn.remembering = self._broker.turn.remembering, []
            for seen in remembering:
                seen.write()
            self._prepare_batch()
        if not journal.due(now):
            return None
        before = journal.synced_position
        batch = journal.take_batch()
        if batch is None:
            if journal.synced_position != before:
                # What was to be written is not wanted any more.
                self._broker.memory.batch_taken()
                self._after_sync()
            return None
        if batch.position != RELIEF:
            self._broker.memory.batch_taken()
        self._batch_bytes = batch.size()
        return batch

    def _disk_takes_more(self) -> bool:
        return not self._journal.broken and not self._broker.alarms.disk_is_short()

    def _prepare_batch(self) -> None:
        """Add to the next batch the messages that leave memory, and those that keep old journal
        files."""
        if self._broker.alarms.disk_is_short():
            # It takes more disk before it takes less.
            self._broker.memory.unloading = False
            return
        memory = self._broker.memory
        number = self._journal.crowded_file(self._broker.memory_bytes)
        if number:
            empty_file(self._broker, number)
        number = self._journal.sparse_file()
        if number:
            empty_sparse_file(self._broker, number)
        if memory.spilling or memory.leaving:
            memory.write_some()
        if memory.unloading:
            store_some(self._broker)

    def take_reads(self) -> list[ReadRequest]:
        """Pieces of segments that are to be read; each is answered with `messages_read`."""
        memory = self._broker.memory
        if memory.outbox.refused:
            return full_disk.read_refused(self._broker)
        reads = memory.reads
        memory.reads = []
        return reads

    def take_password_checks(self, count: int) -> list[PasswordCheck]:
        """At most so many logins that wait for a slow hash; each is answered with
        `password_checked`."""
        checks: list[PasswordCheck] = []
        while len(checks) < count:
            check = self._broker.authenticators.pending.take()
            if check is None:
                break
            # A client that is gone, or has waited too long, costs nothing.
            client = self._broker.clients.get(check.connection_id)
            if client is not None and not client.is_closing():
                checks.append(check)
        return checks

    def take_log_lines(self) -> list[log.LogLine]:
        """Take the lines for the log."""
        lines = self._broker.turn.log_lines
        self._broker.turn.log_lines = []
        return lines

    def let_go(self) -> None:
        """Nobody will call this node again. The garbage collector does not see entries, and they
        know their queues: without this it would never free a node that has messages."""
        broker = self._broker
        for line in broker.all_lines():
            line.forget()
        for holder in broker.holders():
            holder.let_go()
        broker.dead_letters.forget()
        self._journal.let_go()

    # For management/: what it changes is looked at when the next turn is settled.

    @property
    def broker(self) -> Broker:
        """The broker of this node."""
        return self._broker

    # Looks that change nothing.

    def counts(self) -> Counts:
        """The figures of the moment."""
        broker = self._broker
        counts = Counts()
        counts.connections = broker.open_connections
        counts.vhosts = len(broker.vhosts)
        for queue in broker.all_queues():
            if queue.delays:
                # As in lists of queues; lists of exchanges have them.
                continue
            counts.queues += 1
            counts.ready += queue.ready_count()
            counts.unacked += queue.unacked_count
        counts.alarm = broker.alarm
        return counts

    def memory_account(self) -> MemoryUsage:
        """The memory that the broker takes, by purpose."""
        return take_account(self._broker, self._base_bytes)

    def journal_failure(self) -> str:
        """Why the journal is broken; empty if it is not."""
        return self._journal.failure

    def growing_segments(self) -> list[str]:
        """The segments of durable queues that may be longer on disk after the next batch."""
        names: list[str] = []
        for line in self._broker.all_lines():
            if line.log is not None:
                names.extend(line.log.backlog.growing())
        return names

    def transient_queues(self) -> list[int]:
        """The ids of queues that no restart brings back."""
        return [int(line.id) for line in self._broker.all_lines() if line.log is None]


def make_offer(config: Config) -> Offer:
    """The properties and limits that this configuration offers to connections."""
    properties = server_properties(
        config.server_properties.product,
        config.server_properties.version,
        config.server_properties.cluster_name,
        config.server_properties.extra,
    )
    limits = config.limits
    return Offer(
        properties, list(MECHANISMS), limits.channel_max, limits.frame_max, limits.heartbeat_s
    )
