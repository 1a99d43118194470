"""The interface between the link engine and the kinds of links (shovels and federation).

A `LinkProvider` turns definitions into `LinkSpec` values. The engine compares them with the running
links: it starts new links, restarts those whose specification differs, and stops the others. Each
running link has a `LinkDriver`, whose hooks are scripts (scripts.py).
"""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final, override

from msgspec import Struct, field

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.queues.queue import Queue
from amqbroker.rabbitmq_versions import QUOTES_ONLY_LATIN_1, Span, parse_version
from amqbroker.transfer.relay.rewriter import Rewriter
from amqbroker.transfer.relay.scripts import Script
from amqbroker.transfer.relay.stream_position import StreamPosition
from amqbroker.transfer.relay.uris import Uri
from amqbroker.wire.handshake import LINK_IDS_CAPABILITY, ORDERED_LINKS_CAPABILITY

if TYPE_CHECKING:
    from pamqp.common import FieldTable

DEFAULT_PREFETCH_COUNT: Final = 1000
DEFAULT_RECONNECT_DELAY_S: Final = 5.0
# The interval at which a link binds again, in case its source exchange has been recreated.
REBIND_INTERVAL_S: Final = 5.0
# The first release in which a shovel's queue outlasts its connection.
OWN_QUEUE_RELEASE: Final = 12


class LinkId(Struct, frozen=True, order=True):
    """The identity of a link, which is the same on all nodes."""

    # "shovel" or "federation".
    kind: str
    vhost: str
    name: str

    @override
    def __str__(self) -> str:
        return f"{self.kind} '{self.name}' in vhost '{self.vhost}'"


class EndSpec(Struct, frozen=True):
    """The source or the destination of a link."""

    # Alternative addresses, which are tried in order.
    uris: tuple[Uri, ...]
    # The queue at this end, if it has a fixed name. If the end is local, the queue's leader runs
    # the link.
    queue: str = ""
    # Whether every message enters `queue` with its exchange and routing key unchanged. Only a local
    # destination supports this.
    keeps_address: bool = False


def local_queue(broker: Broker, end: EndSpec) -> Queue | None:
    """Return the queue at an end, if the end is local and the queue exists."""
    uri = end.uris[0]
    vhost = broker.vhosts.get(uri.vhost) if uri.is_local else None
    return None if vhost is None else vhost.queues.get(end.queue)


def has_older_nodes(broker: Broker) -> bool:
    """Return whether a node of the cluster may know nothing of shovels' own queues."""
    return broker.cluster is not None and broker.cluster.why_too_old(OWN_QUEUE_RELEASE) != ""


class LinkSpec(Struct, frozen=True, kw_only=True):
    """A link as the definitions describe it. Subclasses add the settings of their kind."""

    id: LinkId
    # The component and name of the parameter that defines the link, and by which it is paused.
    parameter: tuple[str, str]
    source: EndSpec
    destination: EndSpec
    # The user whose permissions limit the link (`Parameter.author`); "" means no limits.
    author: str = ""
    is_paused: bool = False
    # The reason why the link cannot run, if its parameter is invalid.
    error: str = ""
    # Whether the link deletes its parameter at `Subscription.limit`. Such a link runs on the
    # controller, which is the only node that can change definitions.
    is_temporary: bool = False
    # The number of messages after which the link lets its source rest (intake.py). 0 means never,
    # and None leaves the decision to the link.
    rest_after: int | None = None
    connection_name: str = ""
    prefetch_count: int = DEFAULT_PREFETCH_COUNT
    # The delay after all URIs of an end have failed. With 0, the link does not reconnect.
    reconnect_delay_s: float = DEFAULT_RECONNECT_DELAY_S
    # The status fields that are specific to this kind of link, under their names in the HTTP API.
    details: Mapping[str, object] = field(default_factory=dict)

    @property
    def progress_key(self) -> str:
        """A digest of the settings to which saved progress applies; "" if none is saved."""
        return ""

    @property
    def has_stream_offset(self) -> bool:
        """Whether the settings name a start in a stream."""
        return False

    @property
    def local_own_queue(self) -> str:
        """The queue that the link may use at a local source without any permission, or ""."""
        return ""

    @property
    def may_generate_queue(self) -> bool:
        """Whether the link may have to save the name of a server-named queue."""
        return False

    def is_continued_by(self, successor: LinkSpec) -> bool:
        """Return whether changed settings take over the objects that the link has declared."""
        return True

    def clean_up_before(self, successor: LinkSpec | None) -> LinkSpec | None:
        """Return a link that only runs `clean_up_source`, if a change or deletion needs one.

        It runs between this link and its successor, even if they are paused.
        """
        return None

    def create_driver(self, broker: Broker) -> LinkDriver:
        """Return a driver for one run of the link. The driver outlives reconnections."""
        raise NotImplementedError


class Peer(Struct, frozen=True):
    """The broker at one end of a link."""

    uri: Uri
    # The server properties from connection.start.
    properties: FieldTable

    @property
    def cluster_name(self) -> str:
        """The name of the peer's cluster, or "" if it announces none."""
        name = self.properties.get("cluster_name")
        return name if isinstance(name, str) else ""

    @property
    def supports_link_ids(self) -> bool:
        """Whether the peer is amqbroker."""
        return self.has_capability(LINK_IDS_CAPABILITY)

    @property
    def supports_links(self) -> bool:
        """Whether the peer requeues a link's messages in order, without counting an attempt."""
        return self.has_capability(ORDERED_LINKS_CAPABILITY)

    def is_rabbitmq(self, versions: Span) -> bool:
        """Return whether the peer is one of these versions of RabbitMQ."""
        if self.properties.get("product") != "RabbitMQ" or self.supports_link_ids:
            return False
        version = parse_version(self.properties.get("version"))
        return version is not None and versions.has(version)

    def can_quote(self, name: str) -> bool:
        """Return whether the peer can name a queue or an exchange in an error.

        For a character beyond Latin-1, RabbitMQ 3 closes the connection with INTERNAL_ERROR
        instead.
        """
        is_latin_1 = all(ord(each) <= 0xFF for each in name + self.uri.vhost)
        return is_latin_1 or not self.is_rabbitmq(QUOTES_ONLY_LATIN_1)

    def has_capability(self, name: str) -> bool:
        """Return whether the peer announces a protocol extension."""
        capabilities = self.properties.get("capabilities")
        return isinstance(capabilities, dict) and capabilities.get(name) is True


class Subscription(Struct, frozen=True):
    """The instructions for consuming from a source that has been prepared."""

    queue: str
    rewriter: Rewriter
    arguments: FieldTable = field(default_factory=dict)
    consumer_tag: str = "link"
    # The number of messages after which the link deletes its parameter; None means never. Only the
    # value from a run's first subscription counts.
    limit: int | None = None
    # Whether the queue and its messages are deleted when the link stops.
    is_temporary: bool = False


class LinkDriver:
    """The behaviour of one kind of link. At most one script runs on each end at a time.

    If a script raises `RefusedError`, the engine reports the error and reconnects that end.
    """

    # Whether `wants_messages` is called again whenever the local destination queue has been served.
    follows_demand = False
    # Whether `update_source` is called after the topology of the link's virtual host has changed.
    follows_topology = False
    # Whether `declare_source` is called while the destination is unavailable.
    collects_early = False
    # Set if the source is a stream. The engine keeps it up to date and subscribes accordingly.
    stream_position: StreamPosition | None = None
    # Set if the settings leave open whether the source is a stream. It becomes `stream_position`
    # once that is known (stream_detection.py).
    tentative_position: StreamPosition | None = None
    # Whether the link has a consumer at the source. The engine sets this before `check_source`.
    is_consuming = False
    # A problem of the source that the link reports without closing the connection.
    problem = ""

    def prepare_destination(self, destination: Peer) -> Script[None]:
        """Declare or check the target of the messages, after each connection to the destination."""
        raise NotImplementedError

    def declare_source(self, source: Peer) -> Script[None]:
        """Make the source collect messages. `prepare_source` may follow on the same connection."""
        raise NotImplementedError

    def prepare_source(self, source: Peer, destination: Peer) -> Script[Subscription]:
        """Declare the queue to consume from, after each connection to the source."""
        raise NotImplementedError

    def wants_messages(self) -> bool:
        """Return whether to consume now. The engine consumes or cancels accordingly."""
        return True

    def is_yielding(self) -> bool:
        """Return whether the link waits for the source's other consumers to leave."""
        return False

    def own_queue(self) -> str:
        """Return the name of the queue that a shovel from an exchange has declared, or ""."""
        return ""

    def update_source(self) -> Script[None] | None:
        """Return a script that adapts the source to changed local bindings, if one is needed."""
        return None

    def check_source(self) -> Script[None] | None:
        """Return a script to run after the engine's periodic check that the queue exists."""
        return None

    def clean_up_source(self, source: Peer, has_messages: bool) -> Script[None] | None:
        """Return a script to run on the source once the definitions no longer contain the link.

        This is not called when the link is paused, restarted, moved to another node, or continued
        with other settings. If the source is disconnected, the engine tries once to connect.
        `has_messages` says whether the link is about to return messages to the source.
        """
        return None


class InvalidLinkError(ValueError):
    """An invalid parameter value. The message must not contain credentials."""


class LinkProvider:
    """The source of the specifications of one kind of link."""

    # The parameter components that the provider validates.
    components: tuple[str, ...] = ()

    def check(self, vhost: str, component: str, name: str, value: object) -> list[Uri]:
        """Validate the decoded JSON value of a parameter, or raise `InvalidLinkError`.

        Return all URIs that its links would use, so that the author's rights can be checked.
        """
        raise NotImplementedError

    def links(self, broker: Broker, vhost: VirtualHost) -> Iterable[LinkSpec | None]:
        """Yield the links that the definitions of a virtual host specify, including paused ones.

        This is called after changes to parameters, policies or topology, and only for virtual hosts
        that have parameters. It must not raise for a stored value that is invalid.

        The caller may end its turn after any item. None is an item that only allows such a break.
        """
        raise NotImplementedError

    def link_of(self, vhost: VirtualHost, component: str, name: str) -> LinkSpec | None:
        """Return the link of a parameter that defines exactly one, or else None."""
        return None
