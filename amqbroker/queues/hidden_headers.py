"""The headers that are stored with a message but hidden from clients: BCC and the link id.

Searching every delivery for them would be slow. Code that adds a message to a queue therefore calls
`Queue.enable_header_hiding` if the message may have a hidden header.
"""

from __future__ import annotations

from amqbroker.queues.dead_letters import has_bcc, without_bcc
from amqbroker.queues.link_ids import may_have_link_id, without_link_id


def may_have_hidden_headers(header: bytes) -> bool:
    """Return whether the header may contain a hidden header. False positives are possible."""
    return has_bcc(header) or may_have_link_id(header)


def without_hidden_headers(header: bytes) -> bytes:
    """Return the header as clients see it."""
    return without_link_id(without_bcc(header))
