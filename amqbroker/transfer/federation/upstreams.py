"""The parameters that define upstreams and upstream sets, and the policy keys that select them.

Source: RabbitMQ's `rabbit_federation_parameters` and `rabbit_federation_upstream`.
"""

import json
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from amqbroker.core.definitions.parameters import Parameter
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import Table
from amqbroker.queue_options import CLASSIC, QUORUM, TIME_MS_MAX
from amqbroker.queues.rules.policies import Policy
from amqbroker.text.patterns import Pattern, PatternError
from amqbroker.transfer.relay.rights import is_administrator, is_same_user
from amqbroker.transfer.relay.spec import (
    DEFAULT_PREFETCH_COUNT,
    DEFAULT_RECONNECT_DELAY_S,
    InvalidLinkError,
)
from amqbroker.transfer.relay.uris import Uri
from amqbroker.transfer.relay.values import Fields

# Each of these two is both a parameter component and the policy key that names such a parameter.
UPSTREAM: Final = "federation-upstream"
UPSTREAM_SET: Final = "federation-upstream-set"
UPSTREAM_PATTERN: Final = "federation-upstream-pattern"
# The name of the built-in set of all upstreams.
ALL_UPSTREAMS: Final = "all"
# RabbitMQ stores the remaining hops of a binding as a 16-bit signed integer.
HOPS_MAX: Final = 32_767

# The keys that an upstream can have besides `uri`, and that a member of a set can override.
_SETTING_KEYS: Final = (
    *("exchange", "queue", "consumer-tag", "prefetch-count", "reconnect-delay", "max-hops"),
    *("expires", "message-ttl", "queue-type", "trust-user-id", "resource-cleanup-mode"),
    "queue-suffix",
    # These keys are validated, but have no effect.
    *("ack-mode", "ha-policy", "bind-nowait", "channel-use-mode"),
)


class Settings(Struct, frozen=True, kw_only=True):
    """The settings of an upstream, apart from its URIs."""

    # The names of the exchange and the queue upstream; "" means the same name as downstream.
    exchange: str = ""
    queue: str = ""
    consumer_tag: str = ""
    prefetch_count: int = DEFAULT_PREFETCH_COUNT
    reconnect_delay_s: float = DEFAULT_RECONNECT_DELAY_S
    trusts_user_id: bool = False
    # The remaining settings apply only to exchange links and their upstream queues.
    max_hops: int = 1
    expires_ms: int | None = None
    message_ttl_ms: int | None = None
    queue_type: str = CLASSIC
    deletes_queue: bool = True
    # Appended to the queue's name, so that `ctl migrate` can run a link beside RabbitMQ's.
    queue_suffix: str = ""


class Upstream(Struct, frozen=True, kw_only=True):
    """An upstream as a policy selects it, with the overrides of its set applied."""

    name: str
    uris: tuple[Uri, ...] = ()
    settings: Settings = Settings()
    # The remaining fields have the same meaning as in `LinkSpec`.
    parameter: tuple[str, str]
    author: str = ""
    is_paused: bool = False
    error: str = ""


def parse_upstream(vhost: str, name: str, value: object) -> Upstream:
    """Parse the value of an upstream parameter, or raise `InvalidLinkError`.

    As in RabbitMQ, a URI without a path means the parameter's own virtual host, not `/`.
    """
    fields = Fields(name, value, ("uri", *_SETTING_KEYS))
    return Upstream(
        name=name,
        parameter=(UPSTREAM, name),
        uris=fields.uris("uri", vhost),
        settings=_read_settings(fields, Settings()),
    )


def parse_upstream_set(name: str, value: object) -> list[Fields]:
    """Return the validated members of an upstream set, or raise `InvalidLinkError`."""
    if not isinstance(value, list):
        raise InvalidLinkError(f"{name} should be a list of JSON objects")
    members = [Fields(name, item, ("upstream", *_SETTING_KEYS)) for item in value]
    for member in members:
        member.require("upstream")
        member.name("upstream")
        _read_settings(member, Settings())
    return members


def _read_settings(fields: Fields, defaults: Settings) -> Settings:
    fields.choice("ack-mode", ("on-confirm", "on-publish", "no-ack"))
    fields.choice("channel-use-mode", ("multiple", "single"))
    fields.name("ha-policy")
    fields.flag("bind-nowait")
    settings = replace(
        defaults,
        exchange=fields.name("exchange", defaults.exchange),
        queue=fields.name("queue", defaults.queue),
        consumer_tag=fields.name("consumer-tag", defaults.consumer_tag),
        prefetch_count=fields.integer("prefetch-count", defaults.prefetch_count, 0, 0xFFFF),
        reconnect_delay_s=fields.seconds("reconnect-delay", defaults.reconnect_delay_s),
        trusts_user_id=fields.flag("trust-user-id", defaults.trusts_user_id),
        queue_suffix=fields.name("queue-suffix", defaults.queue_suffix),
        max_hops=fields.integer("max-hops", defaults.max_hops, 1, HOPS_MAX),
    )
    if "expires" in fields:
        settings = replace(settings, expires_ms=fields.integer("expires", 0, 1, TIME_MS_MAX))
    if "message-ttl" in fields:
        ttl_ms = fields.integer("message-ttl", 0, 0, TIME_MS_MAX)
        settings = replace(settings, message_ttl_ms=ttl_ms)
    if "queue-type" in fields:
        settings = replace(settings, queue_type=fields.choice("queue-type", (CLASSIC, QUORUM)))
    if "resource-cleanup-mode" in fields:
        mode = fields.choice("resource-cleanup-mode", ("default", "never"))
        settings = replace(settings, deletes_queue=mode == "default")
    return settings


class Upstreams:
    """A snapshot of the upstreams of a virtual host. An invalid upstream has an `error`."""

    def __init__(self, vhost: VirtualHost) -> None:
        self.vhost = vhost
        self.by_name = {
            name: _stored_upstream(vhost.name, name, parameter)
            for (component, name), parameter in vhost.parameters.items()
            if component == UPSTREAM
        }
        self._by_policy: dict[Policy, list[Upstream]] = {}

    def __bool__(self) -> bool:
        return bool(self.by_name)

    def selected_by(self, policy: Policy) -> list[Upstream]:
        """Return the upstreams that a policy names. Unknown names select nothing."""
        if policy not in self._by_policy:
            selected = self._select(policy.definition)
            self._by_policy[policy] = sorted(selected, key=lambda upstream: upstream.name)
        return self._by_policy[policy]

    def _select(self, definition: Table) -> list[Upstream]:
        name = definition.get(UPSTREAM)
        if isinstance(name, str):
            return [self.by_name[name]] if name in self.by_name else []
        name = definition.get(UPSTREAM_SET)
        if isinstance(name, str):
            return list(self.by_name.values()) if name == ALL_UPSTREAMS else self._members(name)
        text = definition.get(UPSTREAM_PATTERN)
        if not isinstance(text, str):
            return []
        try:
            pattern = Pattern(text)
        except PatternError:
            # The stored pattern can be invalid: releases without federation do not validate it.
            return []
        return [upstream for name, upstream in self.by_name.items() if pattern.matches(name)]

    def _members(self, set_name: str) -> list[Upstream]:
        key = (UPSTREAM_SET, set_name)
        parameter = self.vhost.parameters.get(key)
        if parameter is None:
            return []
        try:
            members = parse_upstream_set(set_name, json.loads(parameter.text))
        except InvalidLinkError as error:
            is_paused = parameter.is_paused
            return [Upstream(name=set_name, parameter=key, is_paused=is_paused, error=str(error))]
        selected = []
        for member in members:
            upstream = self.by_name.get(member.name("upstream"))
            if upstream is None:
                continue
            settings = _read_settings(member, upstream.settings)
            if settings != upstream.settings and not _may_override(parameter.author, upstream):
                reason = (
                    f"the set '{set_name}' may not change the settings of another user's upstream"
                )
                upstream = replace(upstream, error=reason)
            upstream = replace(upstream, settings=settings)
            if parameter.is_paused:
                upstream = replace(upstream, parameter=key, is_paused=True)
            selected.append(upstream)
        return selected


def _may_override(author: str, upstream: Upstream) -> bool:
    """Return whether a set by this author may change the upstream's settings.

    A link has the permissions and credentials of its upstream, so another user must not be able to
    point it at other queues or exchanges.
    """
    return is_administrator(author) or is_same_user(author, upstream.author)


def _stored_upstream(vhost: str, name: str, parameter: Parameter) -> Upstream:
    try:
        upstream = parse_upstream(vhost, name, json.loads(parameter.text))
    except InvalidLinkError as error:
        upstream = Upstream(name=name, parameter=(UPSTREAM, name), error=str(error))
    return replace(upstream, author=parameter.author, is_paused=parameter.is_paused)
