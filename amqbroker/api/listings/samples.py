"""Formats statistics samples for charts.

The query selects the range and the step, in seconds: `msg_rates_age` and `msg_rates_incr` for
message counters, `lengths_age` and `lengths_incr` for queue lengths.

Source: RabbitMQ's `rabbit_mgmt_stats` and `rabbit_mgmt_util` (`range`).
"""

from collections.abc import Iterable
from typing import Final

from amqbroker.api.api import HTTP_UNAVAILABLE, Api
from amqbroker.api.http import ApiError, Item, Request
from amqbroker.management.listings.state_columns import TOTALS
from amqbroker.management.listings.statistics import MESSAGE_COUNT_INDEXES
from amqbroker.runtime.traffic import SAMPLE_INTERVAL_S

# The longest time range served from fine-grained samples. Longer ranges use per-minute samples,
# which each node keeps for a day, and only for its node-wide totals.
AGE_S_MAX: Final = 3600
MINUTES_MAX: Final = 1440
MINUTE_S: Final = 60
SECONDS_MAX: Final = 1_000_000_000
DELIVERY_COUNTERS: Final = ("deliver", "deliver_no_ack", "get", "get_no_ack")


def requested_range(request: Request, kind: str) -> tuple[int, int]:
    """Return the requested time range and step size, as numbers of sampling intervals.

    The range is 0 if no samples are requested. Raises 400 for an invalid query parameter.
    """
    age = min(request.number(f"{kind}_age", 0, SECONDS_MAX), AGE_S_MAX)
    if age == 0:
        return 0, 1
    step = min(request.number(f"{kind}_incr", SAMPLE_INTERVAL_S, SECONDS_MAX), age)
    return age // SAMPLE_INTERVAL_S, max(1, step // SAMPLE_INTERVAL_S)


def rate_details(
    values: list[int], at_ms: int, intervals: int, step: int, interval_s: int = SAMPLE_INTERVAL_S
) -> Item:
    """Return a `_details` object: the current rate and any requested samples, newest first."""
    found: Item = {"rate": (values[0] - values[1]) / interval_s}
    if intervals == 0:
        return found
    selected = values[: intervals + 1 : step]
    found["samples"] = [
        {"sample": value, "timestamp": at_ms - index * step * interval_s * 1000}
        for index, value in enumerate(selected)
    ]
    seconds = max(1, (len(selected) - 1) * step * interval_s)
    found["avg_rate"] = (selected[0] - selected[-1]) / seconds
    found["avg"] = sum(selected) / len(selected)
    return found


def stats(series: Item, names: tuple[str, ...], request: Request) -> Item:
    """Build `message_stats` from a series: each counter's latest value and its `_details`."""
    intervals, step = requested_range(request, "msg_rates")
    at_ms = int(series["at_ms"])
    found: Item = {}
    for name in names:
        values = _counter_samples(series, name)
        found[name] = values[0]
        found[f"{name}_details"] = rate_details(values, at_ms, intervals, step)
    delivered = total_deliveries(series)
    found["deliver_get"] = delivered[0]
    found["deliver_get_details"] = rate_details(delivered, at_ms, intervals, step)
    return found


def total_deliveries(series: Item) -> list[int]:
    """Return the samples of `deliver_get`, the sum of all kinds of delivery."""
    return [
        sum(each)
        for each in zip(*(_counter_samples(series, n) for n in DELIVERY_COUNTERS), strict=True)
    ]


def queue_length_stats(series: Item, request: Request) -> Item:
    """Return `messages`, `messages_ready` and `messages_unacknowledged` with their `_details`."""
    intervals, step = requested_range(request, "lengths")
    at_ms = int(series["at_ms"])
    found: Item = {}
    for name in MESSAGE_COUNT_INDEXES:
        values = _counter_samples(series, name)
        found[name] = values[0]
        found[f"{name}_details"] = rate_details(values, at_ms, intervals, step)
    return found


def add_message_totals(sizes: Item, totals: list[Item]) -> Item:
    """Add the message totals that have no time series to the queue lengths in `sizes`."""
    for name in TOTALS:
        sizes[name] = sum(each.get(name, 0) for each in totals)
    sizes["messages"] += sizes["messages_delayed"] + sizes["messages_dead_lettering"]
    sizes["messages"] += sizes["messages_scheduled"]
    return sizes


def vhost_totals(nodes: Iterable[Item], vhosts: list[str]) -> list[Item]:
    """Return the message totals that each node reports for each of these virtual hosts."""
    return [facts["vhost_totals"].get(name, {}) for facts in nodes for name in vhosts]


def requested_intervals(request: Request) -> int:
    """Return the longer of the request's two time ranges, as a number of sampling intervals."""
    return max(requested_range(request, "msg_rates")[0], requested_range(request, "lengths")[0])


async def add_samples(api: Api, request: Request, queue: Item, vhost: str, name: str) -> None:
    """Add the requested samples to a queue's JSON object."""
    count = requested_intervals(request)
    if count == 0:
        return
    try:
        series = await api.run("queue_samples", vhost=vhost, name=name, samples=count)
    except ApiError as error:
        # The queue's leader has just failed. Return the queue without samples.
        if error.status == HTTP_UNAVAILABLE:
            return
        raise
    if "message_stats" in queue:
        known = queue["message_stats"]
        assert isinstance(known, dict), known
        names = tuple(each for each in known if f"{each}_details" in known)
        counts = stats(series, tuple(each for each in names if each != "deliver_get"), request)
        known.update({each: counts[each] for each in counts if each.endswith("_details")})
    sizes = queue_length_stats(series, request)
    queue.update({each: sizes[each] for each in sizes if each.endswith("_details")})


def requested_minutes(request: Request) -> int:
    """Return the requested range in minutes if it exceeds an hour, and otherwise 0."""
    ages = [request.number(f"{kind}_age", 0, SECONDS_MAX) for kind in ("msg_rates", "lengths")]
    return min(max(ages) // MINUTE_S, MINUTES_MAX) if max(ages) > AGE_S_MAX else 0


def use_minute_samples(request: Request, minutes: Item, counters: Item, kind: str) -> None:
    """Replace the samples in `counters` with per-minute ones if the range exceeds an hour."""
    age = request.number(f"{kind}_age", 0, SECONDS_MAX)
    if age <= AGE_S_MAX:
        return
    intervals = age // MINUTE_S
    step = max(1, request.number(f"{kind}_incr", MINUTE_S, SECONDS_MAX) // MINUTE_S)
    at_ms = int(minutes["at_ms"])
    for name in minutes:
        known = counters.get(f"{name}_details")
        if known is not None:
            per_minute = rate_details(
                _counter_samples(minutes, name), at_ms, intervals, step, MINUTE_S
            )
            known.update({each: per_minute[each] for each in per_minute if each != "rate"})


def _counter_samples(series: Item, name: str) -> list[int]:
    values = series[name]
    assert isinstance(values, list), name
    return values


def sum_series(nodes: list[Item]) -> Item:
    """Add up the time series of several nodes, whose releases may have different counters."""
    total: Item = dict(nodes[0]) if nodes else {}
    for node in nodes[1:]:
        for name in node:
            if name != "at_ms" and name in total:
                pairs = zip(
                    _counter_samples(total, name), _counter_samples(node, name), strict=False
                )
                total[name] = [one + other for one, other in pairs]
    return total


def sum_series_with_defaults(template: Item, series: list[Item]) -> Item:
    """Add up `series`, filling in zeros for the counters that only `template` has."""
    zeros = {name: [0] * len(template[name]) for name in template if name != "at_ms"}
    return sum_series([{**zeros, "at_ms": template["at_ms"]}, *series])
