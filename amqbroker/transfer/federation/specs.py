"""The part of a link specification that federated exchanges and queues have in common."""

from typing import ClassVar, Final, Self

from amqbroker.transfer.federation.upstreams import Settings, Upstream
from amqbroker.transfer.relay.spec import EndSpec, LinkId, LinkSpec
from amqbroker.transfer.relay.uris import local_uri

FEDERATION: Final = "federation"
EXCHANGE: Final = "exchange"
QUEUE: Final = "queue"
NAME_BYTES_MAX: Final = 255


class FederationSpec(LinkSpec, frozen=True, kw_only=True):
    """A link from one upstream to a federated exchange or queue."""

    # EXCHANGE or QUEUE.
    object_type: ClassVar[str]
    keeps_address: ClassVar[bool] = False

    # The names of the exchange or queue here and upstream.
    name: str
    upstream_name: str
    settings: Settings
    consumer_tag: str
    # The name of this cluster. It is part of the specification so that a new name restarts links.
    cluster: str

    @classmethod
    def create(cls, cluster: str, vhost: str, name: str, upstream: Upstream) -> Self:
        """Return the link from `upstream` to the exchange or queue `name`."""
        settings = upstream.settings
        is_queue = cls.object_type == QUEUE
        upstream_name = (settings.queue if is_queue else settings.exchange) or name
        tag = settings.consumer_tag or truncate(f"federation-link-{upstream.name}", NAME_BYTES_MAX)
        link_name = f"{cls.object_type} {name} from {upstream.name}"
        if upstream_name != name:
            link_name += f" ({upstream_name})"
        return cls(
            id=LinkId(FEDERATION, vhost, link_name),
            parameter=upstream.parameter,
            # The source names no queue, because only the leader of a federated queue knows whether
            # its consumers are idle. That leader must run the link even if the source is local.
            source=EndSpec(upstream.uris),
            destination=EndSpec((local_uri(vhost),), name if is_queue else "", cls.keeps_address),
            author=upstream.author,
            is_paused=upstream.is_paused,
            error=upstream.error,
            connection_name=f"Federation link (upstream: {upstream.name})",
            prefetch_count=settings.prefetch_count,
            reconnect_delay_s=settings.reconnect_delay_s,
            details={
                "type": cls.object_type,
                cls.object_type: name,
                f"upstream_{cls.object_type}": upstream_name,
                "upstream": upstream.name,
                "consumer_tag": tag,
            },
            name=name,
            upstream_name=upstream_name,
            settings=settings,
            consumer_tag=tag,
            cluster=cluster,
        )


def truncate(text: str, size_max: int) -> str:
    """Return the longest prefix of `text` that has at most `size_max` bytes in UTF-8."""
    return text.encode()[:size_max].decode(errors="ignore")
