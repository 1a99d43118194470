"""Column declarations for listings such as `list_queues`.

The CLI imports this module, so it must not import the broker.
"""

from collections.abc import Callable
from enum import Enum, auto
from operator import attrgetter
from typing import Final, NamedTuple, final

from amqbroker.management.schema import Schema

# The metric families of /metrics/detailed that contain queue gauges.
QUEUE_METRICS: Final = "queue_metrics"
QUEUE_COARSE_METRICS: Final = "queue_coarse_metrics"


class ApiVisibility(Enum):
    """The condition under which the HTTP API includes a column in a queue's JSON object."""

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
class Column[T]:
    """A column in a listing of objects of type T.

    `getter` is a function, or the path of an attribute of the object, which is faster to read.

    `since` is the first minor release that has the column. Older nodes are not asked for the
    column, and their rows contain null instead. The other options apply to queues only:

    - `schema`: the type and description of the HTTP API's field of the same name, if it has one.
    - `leader_only`: only the queue's leader knows the value, so the value is hidden while the
      leader is down.
    - `is_individual`: the value may differ between idle queues that are otherwise alike. The other
      columns are read once for all such queues (`likeness_of` in
      management/listings/queue_item.py).
    - `sort_key`: the value of the HTTP API's `?sort=` parameter that refers to this column. The API
      then sorts by this column first, and computes the other columns only for the requested page.
    """

    def __init__(
        self,
        name: str,
        getter: Callable[[T], object] | str,
        schema: Schema | None = None,
        *,
        since: int = 0,
        leader_only: bool = False,
        is_individual: bool = False,
        in_api: ApiVisibility = ApiVisibility.WITH_STATS,
        sort_key: str = "",
        gauges: tuple[Gauge, ...] = (),
    ) -> None:
        self.name = name
        self.attribute = getter if isinstance(getter, str) else ""
        self.getter: Callable[[T], object] = (
            attrgetter(getter) if isinstance(getter, str) else getter
        )
        self.schema = schema
        self.since = since
        self.leader_only = leader_only
        self.is_individual = is_individual
        self.in_api = in_api
        self.sort_key = sort_key
        self.gauges = gauges
