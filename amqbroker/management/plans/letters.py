"""Describes a queue's present and future dead letters, so that another node can route them."""

from base64 import b64decode, b64encode
from bisect import insort
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, final, override

from amqbroker.exchanges.base import Table
from amqbroker.management.search.collectors import Collector, Match, Position
from amqbroker.message import Message
from amqbroker.queues.dead_letters.public import DeadLetterBuilder, Death
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import Rules
from amqbroker.wire.properties import headers_of
from amqbroker.wire.tables import decode_table, encode_table

# The causes of dead letters are reasons of `x-death`. The change itself causes the first two.
OVERFLOW: Final = "maxlen"
OVER_DELIVERY_LIMIT: Final = "delivery_limit"
# Messages with a deadline, including those of a delayed exchange.
DUE: Final = "expired"
# Dead letters that exist already. Most are rejected messages, which form no cycles.
WAITING: Final = "rejected"
# A sample ends when its headers have this size.
SAMPLE_BYTES_MAX: Final = 16 * 1024 * 1024


class Letters(NamedTuple):
    """A number of dead letters that every topology routes alike. The values are JSON."""

    number: int
    cause: str
    # The route of the queue when the change discards them.
    exchange: str | None
    key: str | None
    # The messages' own routing keys, or None if they are unknown.
    keys: Sequence[str] | None = None
    encoded_headers: str | None = None
    # The queues with which they would form a cycle, and those that they wait for.
    died_in: Sequence[str] = ()
    awaited: Sequence[str] = ()
    # The size of all their bodies, or None if it is unknown.
    body_bytes: int | None = None

    def headers(self) -> Table | None:
        encoded = self.encoded_headers
        return None if encoded is None else dict(decode_table(b64decode(encoded)))


class Sampled(NamedTuple):
    """A message without its body."""

    position: Position
    message: Message
    body_bytes: int
    deliveries: int
    expires_at_ms: int
    entry: QueueEntry | None


@final
class Sample(Collector):
    """The first messages that a search finds, in their order."""

    is_idempotent = False

    def __init__(self, count_max: int) -> None:
        self.messages: list[Sampled] = []
        self._count_max = count_max
        self._bytes = 0

    @override
    def add(self, match: Match) -> None:
        kept, whole = self.messages, match.message
        message = Message(0, whole.address, 0, whole.header, b"", False)
        found = Sampled(
            match.position,
            message,
            int(whole.body_bytes()),
            match.deliveries,
            match.expires_at_ms,
            match.entry,
        )
        insort(kept, found, key=lambda each: each.position)
        self._bytes += len(message.header)
        if len(kept) > self._count_max or self._bytes > SAMPLE_BYTES_MAX:
            self._bytes -= len(kept.pop().message.header)
            self.bound = kept[-1].position


def describe(
    queue: Queue,
    rules: Rules,
    cause: str,
    total: int,
    sample: Sequence[Sampled],
    header_names: Collection[str],
    awaited: Mapping[QueueEntry, list[str] | None],
    trusts_publishers: bool,
) -> Iterator[Letters | None]:
    """Yield `total` dead letters, in the proportions of a sample.

    Those that `awaited` maps to None are omitted, because a target has their copy.
    """
    route = rules.dead_letter_exchange, rules.dead_letter_key
    death = Death(queue.name, cause, 0, route[0] or "", None, trusts_publishers)
    builder, deaths = DeadLetterBuilder(), None
    died_in: tuple[str, ...] = ()
    counts: Counter[Letters | None] = Counter()
    sizes: Counter[Letters] = Counter()
    for each in sample:
        letter = builder.build(each.message, death)
        if letter.deaths is not deaths and not queue.is_delay_queue:
            deaths = letter.deaths
            died_in = tuple(filter(deaths.is_cycle, deaths.queues()))
        headers = (headers_of(letter.message.header) or {}) if header_names else {}
        wanted = encode_table({x: value for x, value in headers.items() if x in header_names})
        keys, encoded = tuple(letter.keys), b64encode(wanted).decode()
        targets = awaited.get(each.entry, []) if each.entry else []
        alike = Letters(0, cause, *route, keys, encoded, died_in, tuple(targets or ()))
        counts[None if targets is None else alike] += 1
        sizes[alike] += each.body_bytes
        yield None
    seen = given = 0
    for letters, count in counts.items():
        seen += count
        share = total * seen // len(sample) - given
        given += share
        yield letters and letters._replace(number=share, body_bytes=sizes[letters] * share // count)
    if not sample and total:
        yield Letters(total, cause, *route)
