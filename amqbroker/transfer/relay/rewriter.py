"""The hook through which a link changes or drops each message."""

from __future__ import annotations

from mypy_extensions import mypyc_attr

from amqbroker.wire.commands import Delivery


@mypyc_attr(allow_interpreted_subclasses=True)
class Rewriter:
    """A filter for the messages of a link. This base class forwards every message unchanged.

    If `is_mandatory` is set, a message that the destination cannot route is not acknowledged.
    Instead the link reconnects the destination, which declares its queue again.
    """

    def __init__(self, is_mandatory: bool) -> None:
        self.is_mandatory = is_mandatory

    def rewrite(self, delivery: Delivery) -> bool:
        """Change the delivery's `address` and `header` in place, and return whether to forward it.

        A message that is not forwarded is acknowledged. This is called once for each delivery,
        however often the message has to be sent.
        """
        return True
