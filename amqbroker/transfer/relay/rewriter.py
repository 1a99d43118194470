"""The hook through which a link changes or drops each message."""

from typing import Final

from mypy_extensions import mypyc_attr

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.wire.commands import Delivery
from amqbroker.wire.properties import find_header, has_entry, with_first_entries
from amqbroker.wire.tables import checked_value_end

ORIGINAL_CC: Final = "x-original-cc"
_CC_FIELD: Final = encode_short_string("CC")


@mypyc_attr(allow_interpreted_subclasses=True)
class Rewriter:
    """A filter for the messages of a link. This base class forwards every message unchanged.

    With `is_mandatory`, the destination returns a message that it cannot route. If `keeps` agrees,
    the message is not acknowledged, and the link reconnects the destination, which declares its
    queue again. Otherwise the message counts as dropped.
    """

    def __init__(self, is_mandatory: bool) -> None:
        self.is_mandatory = is_mandatory

    def keeps(self, exchange: str, routing_key: str) -> bool:
        """Return whether a message that was returned from this address must be sent again."""
        return True

    def rewrite(self, delivery: Delivery) -> bool:
        """Change the delivery's `address` and `header` in place, and return whether to forward it.

        A message that is not forwarded is acknowledged. This is called once for each delivery,
        however often the message has to be sent.
        """
        return True


def with_renamed_cc(header: bytes) -> bytes:
    """Return the header with `CC` renamed to `x-original-cc`.

    A link that addresses one queue needs this, because the default exchange would route a copy to
    every queue that `CC` names.
    """
    start = find_header(header, "CC") if has_entry(header, _CC_FIELD) else -1
    if start < 0:
        return header
    entry = encode_short_string(ORIGINAL_CC) + header[start : checked_value_end(header, start)]
    return with_first_entries(header, entry, ["CC", ORIGINAL_CC])
