"""An estate: definitions, links and clients, without the addresses of any brokers."""

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

#: A site is a virtual host. The first two are migrated, and the third is in another broker.
SITES: Final = ("home", "annex/eu", "remote")
HOME, ANNEX, REMOTE = SITES
SHOVEL, UPSTREAM = "shovel", "federation-upstream"

# The kinds of consumers.
STEADY: Final = "steady"  # It is always connected.
POLLING: Final = "polling"  # It is steady, but uses basic.get.
REJECTING: Final = "rejecting"  # It dead-letters every message.
SUBSCRIBER: Final = "subscriber"  # It binds an exclusive queue to an exchange.
LATE: Final = "late"  # It connects only after a migration, so its queue has a backlog.
READER: Final = "reader"  # It reads a stream from the start after each migration.
CELERY: Final = "celery"  # It is a Celery worker.

Table = dict[str, Any]


class Uri(NamedTuple):
    """One end of a link. Without `has_host`, a URI in the link's own broker names no host."""

    site: str
    has_host: bool


class Link(NamedTuple):
    """A runtime parameter, whose value has a `Uri` for each end."""

    site: str
    component: str
    name: str
    value: Table

    @property
    def origin(self) -> str:
        """The site from which the link reads."""
        return str(self.value["src-uri" if self.component == SHOVEL else "uri"].site)


class Publisher(NamedTuple):
    """Sends one message in each round, with each of the routing keys in turn."""

    site: str
    exchange: str
    keys: tuple[str, ...]
    #: The TTL that each message carries, in milliseconds.
    expiration: str | None = None


class Consumer(NamedTuple):
    """Reads the queues in `sources` or, as a subscriber, a fanout exchange."""

    kind: str
    site: str
    sources: tuple[str, ...]
    #: The way that its messages take, for reports.
    route: str
    #: The number of messages that may arrive twice, because a link on that way restarts.
    duplicates_max: float = 0


@dataclass
class Estate:
    """Everything that a seed determines."""

    seed: int
    has_statistics: bool
    #: The operator's pause after each step.
    pause_s: float
    #: The sections of a definitions file, with a site as each item's `vhost`.
    definitions: dict[str, list[Table]] = field(default_factory=lambda: defaultdict(list))
    links: list[Link] = field(default_factory=list)
    publishers: list[Publisher] = field(default_factory=list)
    consumers: list[Consumer] = field(default_factory=list)
    #: The type of Celery's queues, if the estate is a plain Celery application.
    celery_queue_type: str = ""
