"""Validates user and virtual host limits, given as a JSON object of integers.

Source: RabbitMQ's `rabbit_parameter_validation`.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from amqbroker.auth.publish_limits import NO_LIMIT, PublishLimit
from amqbroker.core.broker import Broker
from amqbroker.core.older_nodes import first_unsupported_feature
from amqbroker.management.errors import BAD_ARGUMENT, REFUSED, ManagementError
from amqbroker.releases import PUBLISH_LIMITS

ALL: Final = "all"
LIMIT_MAX: Final = 2**31 - 1


def checked_limits(
    kind: str, limits: Mapping[str, object], known: tuple[str, ...]
) -> dict[str, int]:
    """Return the limits with negative values replaced by NO_LIMIT, or raise `ManagementError`."""
    unknown = [name for name in limits if name not in known]
    if unknown:
        text = f"Unrecognised terms {unknown} in {kind}: valid limits are {', '.join(known)}"
        raise ManagementError(BAD_ARGUMENT, text)
    checked: dict[str, int] = {}
    for name, value in limits.items():
        if not isinstance(value, int) or isinstance(value, bool):
            text = f"{name} should be a number, actually was {value!r}"
            raise ManagementError(BAD_ARGUMENT, text)
        if value > LIMIT_MAX:
            raise ManagementError(BAD_ARGUMENT, f"{name} must be at most {LIMIT_MAX}, not {value}")
        checked[name] = max(value, NO_LIMIT)
    return checked


def check_limits_supported(broker: Broker, limits: Iterable[str]) -> None:
    """Raise `ManagementError` for a limit that some cluster node may not support."""
    name, reason = first_unsupported_feature(broker.cluster, limits)
    if reason:
        raise ManagementError(REFUSED, f"{name}: {reason}")


def active_limits(limits: Mapping[str, int]) -> dict[str, int]:
    """Return the limits whose value is not NO_LIMIT."""
    return {name: value for name, value in limits.items() if value != NO_LIMIT}


def publish_rates(limit: PublishLimit) -> dict[str, int]:
    """Return the publish rate limits (messages and bytes per second) by limit name."""
    rates = (int(limit.messages.per_second), int(limit.bytes.per_second))
    return dict(zip(PUBLISH_LIMITS, rates, strict=True))
