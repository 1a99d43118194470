"""Measures how long each member takes to store this node's writes, and finds one that lags.

A node times one awaited packet at a time on each peer connection, and its own write of the same
position. Replicas get different traffic, so a member that falls behind the others is only DELAYED.
That starts *probes*: rounds in which every member does one sync.

    a      b      c          verdict on c
    2 ms   3 ms   80 ms      SLOW, once such rounds outnumber the others by five
    2 ms   3 ms   no reply   STALLED, after 200 ms
    60 ms  40 ms  200 ms     none: all are slow

The limit for a stall rises with the recent worst times of the others, and with the pauses of this
process, so that a shortage of CPU time is not blamed on whichever node it hits next.
"""

import math
from typing import Final, final

from mypy_extensions import i64

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import pack_integers
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.local_records import sync_settlements

# The verdicts, as sent in LAG_REPORT. A leader reports CATCHING_UP to excuse a mirror.
DELAYED: Final = 0
STALLED: Final = 1
SLOW: Final = 2
CATCHING_UP: Final = 3

# A member is behind if it takes this multiple of the time of the slowest other one, plus a margin.
LAG_FACTOR: Final = 4
LAG_MARGIN_S: Final = 0.025
# A measurement is used for this long.
SAMPLE_LIFETIME_S: Final = 1.0
# A stall lasts at least STALL_S, and this multiple of the others' recent worst time.
STALL_S: Final = 0.2
STALL_FACTOR: Final = 6
PEAK_HALF_LIFE_S: Final = 5.0
# A member is late after LATE_S, plus this multiple of the time of the slowest other one.
LATE_S: Final = 0.008
LATE_FACTOR: Final = 2
# It is not late within this multiple of its own recent hiccups. A longer wait is no hiccup.
NOISE_FACTOR: Final = 1.5
HICCUP_MAX_S: Final = 0.1
NOISE_HALF_LIFE_S: Final = 20.0
PROBE_INTERVAL_S: Final = 0.2
# The surplus of slow rounds that makes a member SLOW, and that keeps a demoted member so.
SLOW_ROUNDS: Final = 5
STILL_SLOW_ROUNDS: Final = 2


@final
class Timing:
    """The measurements of one member."""

    def __init__(self) -> None:
        # The journal position that is being timed, or 0, and when it was sent.
        self.position: i64 = 0
        self.sent_at = 0.0
        # The position of the unanswered probe, or 0, and the time that the last one took.
        self.probe_position: i64 = 0
        self.probe_s = 0.0
        self.slow_rounds = 0
        self._last_s = 0.0
        self._measured_at = -SAMPLE_LIFETIME_S
        self._peak_s = 0.0
        self._peak_at = 0.0
        self._noise_s = 0.0
        self._noise_at = 0.0

    def record(self, seconds: float, now: float) -> None:
        self._last_s, self._measured_at = seconds, now
        self.raise_peak(seconds, now)
        if LATE_S / NOISE_FACTOR < seconds < HICCUP_MAX_S:
            # Each hiccup closes half of the gap, so a single one changes little.
            noise_s = self.noise_s(now)
            self._noise_s = max(noise_s, (noise_s + NOISE_FACTOR * seconds) / 2)
            self._noise_at = now

    def noise_s(self, now: float) -> float:
        """Return the wait that the member's recent hiccups excuse."""
        return self._noise_s * math.pow(0.5, max(now - self._noise_at, 0.0) / NOISE_HALF_LIFE_S)

    def raise_peak(self, seconds: float, now: float) -> None:
        self._peak_s, self._peak_at = max(self.peak_s(now), seconds), now

    def peak_s(self, now: float) -> float:
        """Return the worst time, discounted by its age."""
        return self._peak_s * math.pow(0.5, max(now - self._peak_at, 0.0) / PEAK_HALF_LIFE_S)

    def waited_s(self, now: float) -> float:
        return now - self.sent_at if self.position != 0 else 0.0

    def lag_s(self, now: float) -> float:
        """Return the duration of the current wait or of the last one, whichever is longer."""
        is_recent = now - self._measured_at < SAMPLE_LIFETIME_S
        return max(self.waited_s(now), self._last_s if is_recent else 0.0)


@final
class LagMeter:
    """This node's measurements of itself and of the connected members."""

    def __init__(self, nodes: Nodes, journal: Journal) -> None:
        self._nodes = nodes
        self._journal = journal
        self.own = Timing()
        self.timings: dict[str, Timing] = {nodes.own_id: self.own}
        # The (member, verdict) pairs that the caller has yet to take.
        self.verdicts: list[tuple[str, int]] = []
        # The members in the unfinished round of probes.
        self._round: list[str] = []
        self._probed_at = -PROBE_INTERVAL_S

    def track_members(self) -> None:
        """Start measuring new members, and stop measuring former and disconnected ones."""
        nodes = self._nodes
        for node in list(self.timings):
            if node != nodes.own_id and not (nodes.is_member(node) and nodes.is_up(node)):
                del self.timings[node]
                self._round = []
        for node, link in nodes.connections.items():
            if node not in self.timings and link.handshake_done and nodes.is_member(node):
                self.timings[node] = Timing()
                link.timed_position = 0

    def measure(self, now: float) -> None:
        """Process this turn's acknowledgements, and add to `verdicts`."""
        own = self.own
        for link in self._nodes.connections.values():
            timing = self.timings.get(link.id)
            if timing is None:
                continue
            if timing.position == 0 and link.timed_position != 0:
                timing.position, timing.sent_at = link.timed_position, link.timed_at
                if own.position == 0:
                    own.position, own.sent_at = link.timed_position, link.timed_at
            self._advance(link.id, timing, link.peer_stored_position, now)
            link.timed_position = timing.position
        self._advance(self._nodes.own_id, own, self._journal.synced_position, now)
        if self._round:
            self._judge_round(now)

    def _advance(self, node: str, timing: Timing, stored: i64, now: float) -> None:
        waited_s = timing.waited_s(now)
        if waited_s > LAG_MARGIN_S and _is_behind(waited_s, self._lags_beside(node, now)):
            self.verdicts.append((node, DELAYED))
        if 0 < timing.position <= stored:
            timing.position = 0
            timing.record(waited_s, now)
        if 0 < timing.probe_position <= stored:
            timing.probe_position, timing.probe_s = 0, now - self._probed_at

    def is_behind(self, node: str, now: float) -> bool:
        """Return whether a member's current or last wait could lead to its demotion."""
        timing = self.timings.get(node)
        return timing is not None and _is_behind(timing.lag_s(now), self._lags_beside(node, now))

    def late_at(self, node: str, now: float) -> float:
        """Return the time from which a member's current wait makes it late."""
        timing = self.timings[node]
        grace_s = LATE_S + LATE_FACTOR * max(self._lags_beside(node, now), default=0.0)
        return timing.sent_at + max(grace_s, timing.noise_s(now))

    def _lags_beside(self, node: str, now: float) -> list[float]:
        return [each.lag_s(now) for each in self._others(node, list(self.timings))]

    def _others(self, node: str, members: list[str]) -> list[Timing]:
        demoted = self._nodes.demoted()
        return [self.timings[each] for each in members if each != node and each not in demoted]

    def probe(self, now: float) -> None:
        """Start a round of probes, unless the last one is recent or unfinished."""
        if self._round or now - self._probed_at < PROBE_INTERVAL_S:
            return
        self._round, self._probed_at = list(self.timings), now
        sync_settlements(self._journal)
        for node, timing in self.timings.items():
            timing.probe_position = self._journal.position
            if timing.position == 0:
                timing.position, timing.sent_at = self._journal.position, now
            if timing is not self.own:
                self._nodes.connections[node].send(protocol.STORAGE_ACK_REQUEST, pack_integers(1))

    def is_probing(self) -> bool:
        return len(self._round) > 0

    def _judge_round(self, now: float) -> None:
        awaited = [node for node in self._round if self.timings[node].probe_position != 0]
        if len(awaited) == 1 and self._has_stalled(awaited[0], now):
            self.verdicts.append((awaited[0], STALLED))
        if awaited:
            return
        members, self._round = self._round, []
        for node in members:
            timing = self.timings[node]
            if _is_behind(timing.probe_s, [each.probe_s for each in self._others(node, members)]):
                timing.slow_rounds = min(timing.slow_rounds + 1, SLOW_ROUNDS)
                needed = STILL_SLOW_ROUNDS if node in self._nodes.demoted() else SLOW_ROUNDS
                self.verdicts.append((node, SLOW if timing.slow_rounds >= needed else DELAYED))
            else:
                timing.slow_rounds = max(timing.slow_rounds - 1, 0)

    def _has_stalled(self, node: str, now: float) -> bool:
        link = self._nodes.connections.get(node)
        if link is not None and link.unprocessed_packets:
            return False
        limit_s = STALL_S
        # A pause of this process can hide an answer, even if this node is demoted.
        for each in self._others(node, self._round) + ([] if link is None else [self.own]):
            worst_s = max(each.peak_s(now), each.probe_s, each.waited_s(now))
            limit_s = max(limit_s, STALL_FACTOR * worst_s)
        return max(self.timings[node].waited_s(now), now - self._probed_at) >= limit_s


def _is_behind(seconds: float, others_s: list[float]) -> bool:
    return len(others_s) > 0 and seconds > LAG_FACTOR * max(others_s) + LAG_MARGIN_S
