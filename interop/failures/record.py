"""The record of a run: each publish, its outcome, and how long each client waited."""

import random
import time
from collections import defaultdict
from collections.abc import Iterable

SHOWN = 5


class Sent:
    """The state of one published message."""

    __slots__ = ("came", "confirmed", "done_at", "queue", "refused", "sent_at", "unmarked")

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self.sent_at = time.monotonic()
        self.confirmed = False
        # Whether the publish was nacked, in which case the message may not be in the queue.
        self.refused = False
        # The number of deliveries, in total and without `redelivered`.
        self.came = 0
        self.unmarked = 0
        # The time at which a client acknowledged the message.
        self.done_at = 0.0


Key = tuple[int, int]


class Record:
    """All messages, keyed by connection and sequence number, and all violations found."""

    def __init__(self) -> None:
        self.sent: dict[Key, Sent] = {}
        self.problems: list[str] = []
        self.confirmed = 0
        self.delivered = 0
        self.refused = 0
        # The number of nacked messages that were delivered anyway.
        self.came_though_refused = 0
        self.refusals: list[str] = []
        # The fault currently being injected.
        self.fault = ""
        # For each fault so far, the nodes that it may have removed from the cluster.
        self.disturbed: list[set[str]] = [set()]
        self.came_back = 0
        # The seconds from each publish to its confirm.
        self.latencies: list[float] = []
        self._connections = 0

    def new_connection(self) -> int:
        """Allocate a number for a publishing connection."""
        self._connections += 1
        return self._connections

    def publish(self, key: Key, queue: str) -> bytes:
        """Record a publish and return the message body."""
        self.sent[key] = Sent(queue)
        return make_body(key)

    def confirm(self, key: Key) -> None:
        """Record a publisher confirm."""
        self.sent[key].confirmed = True
        self.confirmed += 1
        self.latencies.append(time.monotonic() - self.sent[key].sent_at)

    def refuse(self, key: Key, who: str) -> None:
        """Record a nack: the broker rejected the message or does not know its fate."""
        self.sent[key].refused = True
        self.refused += 1
        self.refusals.append(f"{self.fault}: {who}")

    def deliver(self, body: bytes, queue: str, redelivered: bool, last: dict[int, int]) -> Key:
        """Record and check a delivery.

        `last` maps each publishing connection to its latest first delivery on this channel and
        queue.
        """
        key = read_body(body)
        found = self.sent.get(key) if key is not None else None
        if key is None or found is None or found.queue != queue:
            self.wrong(f"{queue}: a message from nowhere: {body[:40]!r}")
            return (0, 0)
        self.delivered += 1
        found.came += 1
        if found.done_at != 0.0:
            self.came_back += 1
        if found.refused and found.came == 1:
            self.came_though_refused += 1
            if not redelivered:
                self.wrong(f"{queue}: {key} was refused, and does not say redelivered")
        if not redelivered:
            found.unmarked += 1
            if found.unmarked > 1:
                self.wrong(f"{queue}: {key} came twice, and does not say redelivered")
            source, number = key
            if last.get(source, 0) >= number:
                self.wrong(f"{queue}: {key} came behind {last[source]}")
            last[source] = number
        return key

    def finish(self, key: Key, now: float) -> None:
        """Record a consumer's acknowledgement."""
        if key in self.sent:
            self.sent[key].done_at = now

    def wrong(self, problem: str) -> None:
        """Record a violated guarantee."""
        self.problems.append(problem)

    def awaited(self, queues: Iterable[str]) -> list[Key]:
        """Return the confirmed messages of these queues that have not been delivered."""
        names = set(queues)
        return [
            key
            for key, sent in self.sent.items()
            if sent.confirmed and sent.came == 0 and sent.queue in names
        ]

    def check_contents(self, queue: str, found: list[Key]) -> None:
        """Check the complete contents of a queue that had no consumers."""
        if len(set(found)) != len(found):
            self.wrong(f"{queue}: {len(found) - len(set(found))} messages are there twice")
        last: dict[int, int] = defaultdict(int)
        for source, number in found:
            if number < last[source]:
                self.wrong(f"{queue}: {(source, number)} is behind {last[source]}")
            last[source] = number

    def forget(self) -> None:
        """Forget all messages. Call this only when clients are idle and the queues are empty."""
        self.sent = {}


def make_body(key: Key) -> bytes:
    """Generate the deterministic body for a key. Most bodies are short."""
    made = random.Random(key[0] << 32 | key[1])
    size = made.choice((0, 10, 100, 100, 1000, 5000))
    return b"%d %d " % key + made.randbytes(size)


def read_body(body: bytes) -> Key | None:
    """Return the key of a body, or None if the body is corrupt."""
    try:
        source, number, _ = body.split(b" ", 2)
        key = int(source), int(number)
    except ValueError:
        return None
    return key if make_body(key) == body else None


class Pulse:
    """Tracks a client's longest pause since the last call to `take`."""

    def __init__(self, node: str, name: str, now: float) -> None:
        self.node = node
        self.name = name
        self.beat_at = now
        self.longest = 0.0

    def beat(self, now: float) -> None:
        """Record that the client made progress."""
        self.longest = max(self.longest, now - self.beat_at)
        self.beat_at = now

    def rest(self, now: float) -> None:
        """Record that the client was idle until now, which does not count as a pause."""
        self.beat_at = now

    def take(self, now: float) -> float:
        """Return the longest pause, including the current one, and start a new measurement."""
        longest = max(self.longest, now - self.beat_at)
        self.longest = 0.0
        return longest
