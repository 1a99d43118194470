"""Counts and rates as RabbitMQ's management API shows them: `publish`, and beside it
`publish_details` with the rate a second.

Rates are those between the last two moments at which figures were kept (sessions/sampling.py). If
none were kept, they are 0.

Source: RabbitMQ's `rabbit_mgmt_format` and `rabbit_mgmt_stats`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from amqbroker.management.state_columns import TOTALS
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import count_in
from amqbroker.traffic import FIGURES, SAMPLE_S, History, Traffic

OF_QUEUES: Final = (
    *("publish", "deliver", "deliver_no_ack", "get", "get_no_ack", "get_empty", "redeliver", "ack"),
)
OF_CHANNELS: Final = (*OF_QUEUES, "confirm", "return_unroutable", "drop_unroutable")
# Exchanges have names of their own for what goes in and out.
OF_EXCHANGES: Final = {"publish": "publish_in", "publish_out": "publish_out"}
DELIVERIES: Final = ("deliver", "deliver_no_ack", "get", "get_no_ack")
PLACES: Final = {name: place for place, name in enumerate(FIGURES)}
# Behind the figures of traffic, a queue's, a virtual host's and the node's history has these.
READY: Final = len(FIGURES)
UNACKED: Final = READY + 1
LENGTHS: Final = {
    "messages": (READY, UNACKED),
    "messages_ready": (READY,),
    "messages_unacknowledged": (UNACKED,),
}

Stats = dict[str, object]


def rate(history: History, moment: int, places: tuple[int, ...]) -> float:
    """How fast these figures grow together, a second."""
    grown = 0
    for place in places:
        grown += int(history.change(moment, place))
    return grown / SAMPLE_S


def message_stats(traffic: Traffic, moment: int, names: tuple[str, ...] = OF_QUEUES) -> Stats:
    """The counts and rates of a queue, a channel or more; empty if nothing went through."""
    figures = traffic.figures()
    if not any(figures):
        return {}
    stats: Stats = {}
    for name in names:
        place = PLACES[name]
        stats[name] = figures[place]
        stats[f"{name}_details"] = {"rate": rate(traffic.history, moment, (place,))}
    places = tuple(PLACES[name] for name in DELIVERIES)
    stats["deliver_get"] = sum(figures[place] for place in places)
    stats["deliver_get_details"] = {"rate": rate(traffic.history, moment, places)}
    return stats


def exchange_stats(traffic: Traffic, moment: int) -> Stats:
    """The counts and rates of an exchange; empty if nothing went through."""
    if traffic.published == 0:
        return {}
    figures = traffic.figures()
    stats: Stats = {}
    for name, shown in OF_EXCHANGES.items():
        place = PLACES[name]
        stats[shown] = figures[place]
        stats[f"{shown}_details"] = {"rate": rate(traffic.history, moment, (place,))}
    return stats


def length_rate(history: History, moment: int, name: str) -> Stats:
    """How fast a queue grows, by one of LENGTHS."""
    return {"rate": rate(history, moment, LENGTHS[name])}


def samples(history: History, moment: int, places: tuple[int, ...], count: int) -> list[int]:
    """The sums of these figures at the last moments, the newest first."""
    return [sum(int(history.at(moment - back, place)) for place in places) for back in range(count)]


def totals_of(queues: Iterable[Queue]) -> dict[str, int]:
    """Add up the counts TOTALS of these queues."""
    totals = dict.fromkeys(TOTALS, 0)
    for queue in queues:
        for name, state in TOTALS.items():
            totals[name] += count_in(queue, state)
    return totals
