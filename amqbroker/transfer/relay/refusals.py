"""Describes a message that a link cannot forward, and what an operator can do about it."""

from typing import Final

from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import MESSAGE_ID, body_size_of, property_text

_TAKE_IT: Final = "pause the link and take the message from the head of the source queue"
# The remedy for each error text of a destination.
_REMEDIES: Final = {
    "message size": "raise the destination's message size limit",
    "user_id": "give the destination's user the tag impersonator",
    "frame_too_large": "raise the destination's frame_max",
    "ACCESS_REFUSED": "give the destination's user the permission",
    "no exchange": "declare the exchange",
}


def explain_refusal(error: str, delivery: Delivery) -> str:
    """Return the reason for a link whose destination answered this message with `error`."""
    remedy = next((f"{text}, or " for key, text in _REMEDIES.items() if key in error), "")
    return f"{error}. The link has stopped at the message {_identify(delivery)}: {remedy}{_TAKE_IT}"


def explain_unreadable(delivery: Delivery) -> str:
    """Return the reason for a link whose parser could not read this message."""
    if not delivery.header:
        return f"the next message, {_identify(delivery)}, has malformed properties: {_TAKE_IT}"
    return (
        f"the next message has {body_size_of(delivery.header)} bytes, more than "
        "limits.message_size_bytes_max allows: raise the limit and restart the link, or "
        f"{_TAKE_IT}. It is the message {_identify(delivery)}"
    )


def _identify(delivery: Delivery) -> str:
    address, header = delivery.address, delivery.header
    facts = [f"routing key {address[2 + address[0] :].decode(errors='replace')!r}"]
    if header:
        facts.append(f"{body_size_of(header)} bytes")
        if (message_id := property_text(header, MESSAGE_ID)) is not None:
            facts.insert(0, f"id {message_id!r}")
    return f"with {', '.join(facts)}"
