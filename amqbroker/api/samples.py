"""Samples for charts, as a query asks for them: `msg_rates_age` and `msg_rates_incr` for counts of
messages, `lengths_age` and `lengths_incr` for lengths, in seconds.

Source: RabbitMQ's `rabbit_mgmt_stats` and `rabbit_mgmt_util` (`range`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from amqbroker.api.api import UNAVAILABLE, Api
from amqbroker.api.http import ApiError, Item, Request
from amqbroker.management.state_columns import TOTALS
from amqbroker.management.statistics import LENGTHS
from amqbroker.traffic import SAMPLE_S

# What is older is known of the nodes only, once a minute, for a day.
AGE_S_MAX: Final = 3600
MINUTES_MAX: Final = 1440
MINUTE_S: Final = 60
SECONDS_MAX: Final = 1_000_000_000
DELIVERIES: Final = ("deliver", "deliver_no_ack", "get", "get_no_ack")


def span(request: Request, kind: str) -> tuple[int, int]:
    """How many moments to look back, of those that are kept, and how many to a sample; none if
    nobody asks. Raises 400."""
    age = min(request.number(f"{kind}_age", 0, SECONDS_MAX), AGE_S_MAX)
    if age == 0:
        return 0, 1
    step = min(request.number(f"{kind}_incr", SAMPLE_S, SECONDS_MAX), age)
    return age // SAMPLE_S, max(1, step // SAMPLE_S)


def details(values: list[int], at_ms: int, back: int, step: int, moment_s: int = SAMPLE_S) -> Item:
    """The rate of a figure, and if they were asked for its samples, the newest first."""
    found: Item = {"rate": (values[0] - values[1]) / moment_s}
    if back == 0:
        return found
    taken = values[: back + 1 : step]
    found["samples"] = [
        {"sample": value, "timestamp": at_ms - place * step * moment_s * 1000}
        for place, value in enumerate(taken)
    ]
    seconds = max(1, (len(taken) - 1) * step * moment_s)
    found["avg_rate"] = (taken[0] - taken[-1]) / seconds
    found["avg"] = sum(taken) / len(taken)
    return found


def stats(series: Item, names: tuple[str, ...], request: Request) -> Item:
    """`message_stats` out of a series: what each figure was in the end, with its details."""
    back, step = span(request, "msg_rates")
    at_ms = int(series["at_ms"])
    found: Item = {}
    for name in names:
        values = _values(series, name)
        found[name] = values[0]
        found[f"{name}_details"] = details(values, at_ms, back, step)
    delivered = delivered_in(series)
    found["deliver_get"] = delivered[0]
    found["deliver_get_details"] = details(delivered, at_ms, back, step)
    return found


def delivered_in(series: Item) -> list[int]:
    """All deliveries of a series, however they were made."""
    return [sum(each) for each in zip(*(_values(series, n) for n in DELIVERIES), strict=True)]


def lengths(series: Item, request: Request) -> Item:
    """`messages`, `messages_ready` and `messages_unacknowledged` with their details."""
    back, step = span(request, "lengths")
    at_ms = int(series["at_ms"])
    found: Item = {}
    for name in LENGTHS:
        values = _values(series, name)
        found[name] = values[0]
        found[f"{name}_details"] = details(values, at_ms, back, step)
    return found


def with_totals(sizes: Item, totals: list[Item]) -> Item:
    """Add the counts that have no samples to the result of `lengths`. Older nodes lack some."""
    for name in TOTALS:
        sizes[name] = sum(each.get(name, 0) for each in totals)
    sizes["messages"] += sizes["messages_delayed"]
    return sizes


def vhost_totals(nodes: Iterable[Item], vhosts: list[str]) -> list[Item]:
    """The totals of these virtual hosts in the facts of each node."""
    return [facts.get("vhost_totals", {}).get(name, {}) for facts in nodes for name in vhosts]


def wanted(request: Request) -> int:
    """How many moments must be known for what is asked."""
    return max(span(request, "msg_rates")[0], span(request, "lengths")[0])


async def with_samples(api: Api, request: Request, queue: Item, vhost: str, name: str) -> None:
    """Add the samples that were asked for to a queue."""
    count = wanted(request)
    if count == 0:
        return
    try:
        series = await api.run("queue_samples", vhost=vhost, name=name, samples=count)
    except ApiError as error:
        # Its leader has just failed. The queue is still worth showing.
        if error.status == UNAVAILABLE:
            return
        raise
    if "message_stats" in queue:
        known = queue["message_stats"]
        assert isinstance(known, dict), known
        names = tuple(each for each in known if f"{each}_details" in known)
        counts = stats(series, tuple(each for each in names if each != "deliver_get"), request)
        known.update({each: counts[each] for each in counts if each.endswith("_details")})
    sizes = lengths(series, request)
    queue.update({each: sizes[each] for each in sizes if each.endswith("_details")})


def minutes_wanted(request: Request) -> int:
    """How many minutes are asked for, if that is more than an hour; else 0."""
    ages = [request.number(f"{kind}_age", 0, SECONDS_MAX) for kind in ("msg_rates", "lengths")]
    return min(max(ages) // MINUTE_S, MINUTES_MAX) if max(ages) > AGE_S_MAX else 0


def with_minutes(request: Request, minutes: Item, figures: Item, kind: str) -> None:
    """Replace the samples of these figures by those of minutes, if an hour is not enough."""
    age = request.number(f"{kind}_age", 0, SECONDS_MAX)
    if age <= AGE_S_MAX:
        return
    back = age // MINUTE_S
    step = max(1, request.number(f"{kind}_incr", MINUTE_S, SECONDS_MAX) // MINUTE_S)
    at_ms = int(minutes["at_ms"])
    for name in minutes:
        known = figures.get(f"{name}_details")
        if known is not None:
            long = details(_values(minutes, name), at_ms, back, step, MINUTE_S)
            known.update({each: long[each] for each in long if each != "rate"})


def _values(series: Item, name: str) -> list[int]:
    values = series[name]
    assert isinstance(values, list), name
    return values


def together(nodes: list[Item]) -> Item:
    """The series of several nodes as one. Older nodes have fewer figures."""
    whole: Item = dict(nodes[0]) if nodes else {}
    for node in nodes[1:]:
        for name in node:
            if name != "at_ms" and name in whole:
                pairs = zip(_values(whole, name), _values(node, name), strict=False)
                whole[name] = [one + other for one, other in pairs]
    return whole


def part(whole: Item, series: list[Item]) -> Item:
    """Add up series, and give them all figures of `whole`: 0 where there are none."""
    nothing = {name: [0] * len(whole[name]) for name in whole if name != "at_ms"}
    return together([{**nothing, "at_ms": whole["at_ms"]}, *series])
