"""Column declarations for listings such as `list_queues`.

The CLI imports this module, so it must not import the broker.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Final, Generic, NamedTuple, TypeVar, final

T = TypeVar("T")

# The metric families of /metrics/detailed that contain queue gauges.
QUEUE_METRICS: Final = "queue_metrics"
QUEUE_COARSE_METRICS: Final = "queue_coarse_metrics"


class InApi(Enum):
    """When the HTTP API includes a column in a queue's JSON object."""

    ALWAYS = auto()
    # Included unless the request has `disable_stats=true`.
    WITH_STATS = auto()
    NEVER = auto()


class Gauge(NamedTuple):
    """A Prometheus gauge that exports a column. `name` has no `rabbitmq_` prefix."""

    name: str
    help: str
    family: str = QUEUE_METRICS


@final
class Column(Generic[T]):
    """A column of a list of T.

    `since` is the first release that has the column. Older nodes are not asked for it, and their
    rows have null there. The other options apply to queues only:

    - `leader_only`: only the queue's leader knows the value, so it is hidden while that is down.
    - `sort_key`: the value of `?sort=` for which the HTTP API sorts by this column alone and
      computes the other columns for just one page of queues.
    """

    def __init__(
        self,
        name: str,
        getter: Callable[[T], object],
        *,
        since: int = 0,
        leader_only: bool = False,
        in_api: InApi = InApi.WITH_STATS,
        sort_key: str = "",
        gauges: tuple[Gauge, ...] = (),
    ) -> None:
        self.name = name
        self.getter = getter
        self.since = since
        self.leader_only = leader_only
        self.in_api = in_api
        self.sort_key = sort_key
        self.gauges = gauges
