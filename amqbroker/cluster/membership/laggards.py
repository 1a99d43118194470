"""Exchanges the verdicts on lagging members (lag.py), and derives their consequences.

    DELAYED           all nodes confirm publishes queue by queue (clients/queue_acks.py)
    STALLED or SLOW   the controller demotes the member (demotions.py), and leaders then make it a
                      standby of the queues that can spare it (replication/leader.py)
    SLOW, by itself   its disk is at fault, so it also gives up the controller's role and, if the
                      verdict persists, its queues

Every node hears every verdict, so a new controller continues where the last one stopped. The
controller probes a demoted member, and reinstates it when no verdict has come for a while.
"""

from typing import Final, final, override

from amqbroker.cluster.membership.demotions import FULL_MEMBERS_MIN
from amqbroker.cluster.membership.lag import CATCHING_UP, DELAYED, SLOW, LagMeter
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.slow_disks import RECOVERY_S
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.core.broker import Broker
from amqbroker.runtime import log
from amqbroker.runtime.timers import TimerTarget

# How long a verdict holds, and how often a node repeats it at most.
VERDICT_S: Final = 0.5
REPEAT_S: Final = 0.1
# A verdict on a node's own disk holds longer, because a round of probes can take seconds.
DISK_VERDICT_S: Final = 5.0
# A node that still finds its disk slow this long after its demotion hands over its queues.
HANDOVER_AFTER_S: Final = 2.0
# The interval between checks of unanswered probes.
CHECK_INTERVAL_S: Final = 0.02
# A second failure reinstates a member although it is still slow. For this long, publishes then wait
# for its catch-ups instead of being refused.
RECENTLY_SLOW_S: Final = 30.0
LONG_AGO: Final = -1e9


@final
class Record:
    """The times of the latest verdicts on one member, and of its latest demotion."""

    def __init__(self) -> None:
        self.lagged_at = LONG_AGO
        self.disk_slow_at = LONG_AGO
        self.excused_at = LONG_AGO
        self.demoted_at = LONG_AGO
        self.is_demoted = False
        # When the member was last seen to be demoted or to have a slow disk.
        self.slow_at = LONG_AGO
        # When this node last reported each verdict.
        self.reported_at: dict[int, float] = {}


@final
class Laggards(TimerTarget):
    """The cluster's verdicts on its members, as known to this node."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self.meter = LagMeter(nodes, broker.journal)
        self.is_enabled = broker.config.cluster.demote_lagging_nodes
        # Whether a verdict or a demotion needs a reaction before the next tick.
        self.has_news = False
        self._records: dict[str, Record] = {}
        self._delayed_at = LONG_AGO
        self._probes_until = LONG_AGO
        # The time of the next check of the probes, or 0.
        self._check_at = 0.0

    def _record_of(self, node: str) -> Record:
        if node not in self._records:
            self._records[node] = Record()
        return self._records[node]

    def _can_demote(self) -> bool:
        return self.is_enabled and len(self._nodes.members()) > FULL_MEMBERS_MIN

    # Measuring.

    def tick(self, now: float, late_s: float) -> None:
        """Continue probing. `late_s` is the time by which this process has missed the tick."""
        nodes = self._nodes
        self.meter.own.raise_peak(late_s, now)
        self.meter.track_members()
        nodes.election.may_demote_controller = self.is_enabled
        demoted = nodes.demoted()
        if now < self._probes_until or nodes.own_id in demoted or (demoted and nodes.is_controller):
            self._probe(now)

    def measure(self, now: float) -> None:
        """Take this turn's measurements, and report their verdicts."""
        meter = self.meter
        if self._check_at != 0 and now > self._check_at:
            meter.own.raise_peak(now - self._check_at, now)
        meter.measure(now)
        if meter.verdicts:
            verdicts, meter.verdicts = meter.verdicts, []
            for node, verdict in verdicts:
                self.report(node, verdict)
            self._probes_until = now + VERDICT_S
            self._probe(now)

    def _probe(self, now: float) -> None:
        journal = self._broker.journal
        if self.meter.is_probing() or journal.broken or journal.is_disk_full():
            return
        if self._can_demote() and not self._nodes.stopping:
            self.meter.probe(now)
            self._schedule_check(now)

    def _schedule_check(self, now: float) -> None:
        if self._check_at == 0 and self.meter.is_probing():
            self._check_at = now + CHECK_INTERVAL_S
            self._broker.timers.set(self._check_at, self, 0)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Keep turns coming while a probe is unanswered, because all clients may be waiting."""
        self.meter.own.raise_peak(now - self._check_at, now)
        self._check_at = 0.0
        self._schedule_check(now)

    # Verdicts.

    def report(self, node: str, verdict: int) -> None:
        """Announce a verdict to all nodes, including this one."""
        nodes, record, now = self._nodes, self._record_of(node), self._broker.now
        if now - record.reported_at.get(verdict, LONG_AGO) < REPEAT_S:
            return
        record.reported_at[verdict] = now
        self._note(nodes.own_id, node, verdict)
        packer = Packer()
        packer.text(node)
        packer.number(verdict)
        body = packer.take()
        for link in nodes.connections.values():
            if link.handshake_done:
                link.send(protocol.LAG_REPORT, body)

    def on_lag_report(self, sender: str, unpacker: Unpacker) -> None:
        node = unpacker.text()
        self._note(sender, node, unpacker.number())

    def _note(self, sender: str, node: str, verdict: int) -> None:
        if not (self._nodes.is_member(sender) and self._nodes.is_member(node)):
            return
        record, now = self._record_of(node), self._broker.now
        if verdict == CATCHING_UP:
            record.excused_at = now
            return
        self.has_news = True
        self._delayed_at = now
        if node == self._nodes.own_id:
            self._probes_until = now + VERDICT_S
        # A catch-up loads the mirror, which is no sign of a fault.
        if verdict != DELAYED and (record.is_demoted or now - record.excused_at >= VERDICT_S):
            record.lagged_at = now
            if verdict == SLOW and sender == node:
                record.disk_slow_at = now

    def register_changed(self) -> None:
        """Note and log the demotions and reinstatements in a new register."""
        nodes, now = self._nodes, self._broker.now
        self._records = {
            node: each for node, each in self._records.items() if nodes.is_member(node)
        }
        for node in nodes.members():
            record, is_demoted = self._record_of(node), node in nodes.demoted()
            if is_demoted == record.is_demoted:
                continue
            record.is_demoted, self.has_news = is_demoted, True
            name = nodes.name_of(node)
            if is_demoted:
                record.demoted_at = record.lagged_at = now
                self._broker.log(
                    log.WARNING,
                    f"node {name} lags behind the others, and is demoted: its mirrors leave the "
                    "in-sync set of each queue that has enough other replicas. Check its disk, its "
                    "CPU limit and its network",
                    event="node_demoted",
                )
            else:
                self._broker.log(log.INFO, f"node {name} is reinstated", event="node_reinstated")

    # Consequences.

    def may_delay_confirms(self) -> bool:
        return self._broker.now - self._delayed_at < VERDICT_S or bool(self._nodes.recently_slow)

    def nodes_to_demote(self) -> list[str]:
        """Return the members that should be, or stay, demoted. The controller must first have
        found its own disk slow.
        """
        now, controller = self._broker.now, self._nodes.election.controller()
        found: list[str] = []
        for node, record in self._records.items():
            holds_s = RECOVERY_S if record.is_demoted else VERDICT_S
            if node == controller:
                if now - record.disk_slow_at < DISK_VERDICT_S:
                    found.append(node)
            elif now - record.lagged_at < holds_s:
                found.append(node)
        return found if found and self._can_demote() else []

    def nodes_to_drain(self) -> list[str]:
        """Return the demoted members whose disks have stayed slow."""
        return [
            node
            for node, record in self._records.items()
            if record.is_demoted and record.disk_slow_at - record.demoted_at >= HANDOVER_AFTER_S
        ]

    def note_slow(self, slow: frozenset[str]) -> None:
        """Update `Nodes.recently_slow`, given the members that are slow now."""
        now = self._broker.now
        for node, record in self._records.items():
            if node in slow:
                record.slow_at = now
        self._nodes.recently_slow = frozenset(
            [node for node, each in self._records.items() if now - each.slow_at < RECENTLY_SLOW_S]
        )
