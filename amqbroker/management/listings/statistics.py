"""Counters and rates in the format of RabbitMQ's management API.

Each counter, such as `publish`, has a companion `publish_details` with its rate per second. Rates
are computed from the last two samples (sessions/monitoring/sampling.py), and are 0 if there are
none.

Source: RabbitMQ's `rabbit_mgmt_format` and `rabbit_mgmt_stats`.
"""

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.management.listings.state_columns import AGE_COLUMN_BY_STATE
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import BLOCKED, READY, STATES
from amqbroker.queues.statistics.figures import FULL_CAPACITY
from amqbroker.runtime.traffic import SAMPLE_INTERVAL_S, TRAFFIC_COUNTERS, History, Traffic

QUEUE_COUNTERS: Final[tuple[str, ...]] = (
    *("publish", "deliver", "deliver_no_ack", "get", "get_no_ack", "get_empty", "redeliver", "ack"),
)
CHANNEL_COUNTERS: Final[tuple[str, ...]] = (
    *QUEUE_COUNTERS,
    "confirm",
    "return_unroutable",
    "drop_unroutable",
)
# Maps traffic counter names to the names that the HTTP API uses for exchanges.
EXCHANGE_COUNTERS: Final = {"publish": "publish_in", "publish_out": "publish_out"}
DELIVERY_COUNTERS: Final = ("deliver", "deliver_no_ack", "get", "get_no_ack")
COUNTER_INDEXES: Final = {name: index for index, name in enumerate(TRAFFIC_COUNTERS)}
DELIVERY_INDEXES: Final = tuple([COUNTER_INDEXES[name] for name in DELIVERY_COUNTERS])
NO_COUNTS: Final = [0] * len(TRAFFIC_COUNTERS)
DETAILS_NAMES: Final = {name: f"{name}_details" for name in TRAFFIC_COUNTERS}
# The indexes of the ready and unacknowledged message counts in a sample. They come after the
# traffic counters in the history of a queue, virtual host or node.
READY_COUNT_INDEX: Final = len(TRAFFIC_COUNTERS)
UNACKED_COUNT_INDEX: Final = READY_COUNT_INDEX + 1
MESSAGE_COUNT_INDEXES: Final[dict[str, tuple[int, ...]]] = {
    "messages": (READY_COUNT_INDEX, UNACKED_COUNT_INDEX),
    "messages_ready": (READY_COUNT_INDEX,),
    "messages_unacknowledged": (UNACKED_COUNT_INDEX,),
}

type Stats = dict[str, object]


def rate(history: History, sample_number: int, indexes: tuple[int, ...]) -> float:
    """Return the combined increase per second of the counters at `indexes`."""
    increase = 0
    for index in indexes:
        increase += int(history.increase_at(sample_number, index))
    return increase / SAMPLE_INTERVAL_S


def message_stats(
    traffic: Traffic, sample_number: int, names: tuple[str, ...] = QUEUE_COUNTERS
) -> Stats:
    """Return the counters in `traffic` and their rates, or {} if there was no traffic."""
    counters = traffic.counters()
    if counters == NO_COUNTS:
        return {}
    stats: Stats = {}
    for name in names:
        index = COUNTER_INDEXES[name]
        stats[name] = counters[index]
        stats[DETAILS_NAMES[name]] = {"rate": rate(traffic.history, sample_number, (index,))}
    stats["deliver_get"] = sum([counters[index] for index in DELIVERY_INDEXES])
    stats["deliver_get_details"] = {"rate": rate(traffic.history, sample_number, DELIVERY_INDEXES)}
    return stats


def exchange_stats(traffic: Traffic, sample_number: int) -> Stats:
    """Return the counters and rates of an exchange; empty if there was no traffic."""
    if traffic.published == 0:
        return {}
    counters = traffic.counters()
    stats: Stats = {}
    for name, api_name in EXCHANGE_COUNTERS.items():
        index = COUNTER_INDEXES[name]
        stats[api_name] = counters[index]
        stats[f"{api_name}_details"] = {"rate": rate(traffic.history, sample_number, (index,))}
    return stats


def length_rate(history: History, sample_number: int, name: str) -> Stats:
    """Return the rate of change of one of the message counts in LENGTHS."""
    return {"rate": rate(history, sample_number, MESSAGE_COUNT_INDEXES[name])}


def samples(
    history: History, sample_number: int, indexes: tuple[int, ...], count: int
) -> list[int]:
    """Return the sum of the counters at `indexes` in each of the last `count` samples.

    The newest sample comes first.
    """
    return [
        sum(int(history.value_at(sample_number - back, index)) for index in indexes)
        for back in range(count)
    ]


def sampled_intervals(queue: Queue) -> int:
    """Return the number of past sampling intervals for which a queue's samples are real."""
    # The ledger starts when this node begins to serve the queue.
    first = int(queue.ledger.since_ms) // (SAMPLE_INTERVAL_S * 1000)
    return int(queue.context.sample_number) - max(first, queue.traffic.history.first_known())


def queue_totals(broker: Broker) -> dict[str, object]:
    """Return the kept totals of the queues that this node serves, as a row of `list_queues`.

    Ages are maxima instead of sums. The caller must first recount the changed queues.
    """
    census, now = broker.context.census, broker.context.now
    totals = census.totals(list(broker.vhosts.values()))
    ages = {state: census.oldest_age_s(state, now) for state in STATES}
    return {
        **totals,
        **{column: ages[state] for state, column in AGE_COLUMN_BY_STATE.items()},
        "oldest_message_s": max(ages[READY], ages[BLOCKED]),
        "consumer_utilisation": totals["consumer_capacity"] / FULL_CAPACITY,
        "message_stats": {name: totals[name] for name in QUEUE_COUNTERS},
    }
