"""Measure the cost of routing a message with few and with many bindings, only one of which matches.

    python benchmarks/routing.py [--json]

Reports microseconds per message, as the best of several rounds. Rows should be flat, because
non-matching bindings must cost nothing. "topic #" has `#` at both ends of every binding key. The
hash exchanges are measured with a previously seen key. The exception is "first", which sends a new
key to the consistent-hash exchange each time. That scans every queue, so this row is expected to
grow.
"""

from __future__ import annotations

import json
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from amqbroker.exchanges import base
from amqbroker.exchanges.base import QUEUE, Destination, Exchange, Table
from amqbroker.exchanges.registry import make_exchange

KINDS = (
    *("direct", "topic", "topic #", "headers"),
    *("x-consistent-hash", "x-consistent-hash first", "x-modulus-hash"),
)
SIZES = (10, 1_000, 100_000)
MESSAGES = 20_000
# The number of new keys per round. It is small because each new key scans every queue.
FIRST = 10
ROUNDS = 5


def add_bindings(kind: str, exchange: Exchange, count: int) -> None:
    """Bind `count` queues, each of which receives different messages."""
    for number in range(count):
        destination = Destination(QUEUE, f"queue-{number}")
        if kind == "direct":
            exchange.bind(destination, f"orders.eu.{number}.created", {})
        elif kind == "topic":
            exchange.bind(destination, f"orders.*.{number}.created", {})
        elif kind == "topic #":
            exchange.bind(destination, f"#.{number}.#", {})
        elif kind.startswith("x-"):
            exchange.bind(destination, "1", {})
        else:
            exchange.bind(destination, "", {"type": "order", "region": "eu", "id": number})


def measure(kind: str, count: int) -> tuple[float, float]:
    """Return the microseconds needed to route one message, and to create one binding."""
    exchange = make_exchange("bench", kind.split()[0], True, False, False, {})
    started = time.perf_counter()
    add_bindings(kind, exchange, count)
    binding = (time.perf_counter() - started) / count
    number = count // 2
    key = f"orders.eu.{number}.created"
    headers: Table = {"type": "order", "region": "eu", "id": number, "trace": "4711"}
    found = exchange.route(key, headers)
    expected = [Destination(QUEUE, f"queue-{number}")]
    if found != expected and not (kind.startswith("x-") and len(found) == 1):
        raise SystemExit(f"{kind}: the message went to {found}")
    best = float("inf")
    for keys in rounds(kind, key):
        started = time.perf_counter()
        for one in keys:
            exchange.route(one, headers)
        best = min(best, (time.perf_counter() - started) / len(keys))
    return best * 1e6, binding * 1e6


def rounds(kind: str, key: str) -> list[list[str]]:
    """Return the routing keys for each round."""
    if kind.endswith(" first"):
        return [[f"{kind} {number} {one}" for one in range(FIRST)] for number in range(ROUNDS)]
    return [[key] * MESSAGES] * ROUNDS


def main() -> None:
    compiled = not (base.__file__ or "").endswith(".py")
    figures: dict[str, dict[int, tuple[float, float]]] = {}
    for kind in KINDS:
        figures[kind] = {count: measure(kind, count) for count in SIZES}
    if "--json" in sys.argv[1:]:
        print(json.dumps({"compiled": compiled, "route_us_and_bind_us": figures}))
        return
    print(f"Routing, µs a message ({'compiled' if compiled else 'interpreted'})")
    print(f"{'bindings':<24}" + "".join(f"{count:>10,}" for count in SIZES) + f"{'bind':>10}")
    for kind, row in figures.items():
        cells = "".join(f"{row[count][0]:>10.2f}" for count in SIZES)
        print(f"{kind:<24}{cells}{row[SIZES[-1]][1]:>10.2f}")


if __name__ == "__main__":
    main()
