"""The headers that are stored with a message but hidden from clients: BCC, the link id, and
escaped headers (wire/escaped_headers.py).

Searching every delivery for them would be slow. Code that adds a message to a queue therefore calls
`Queue.enable_header_hiding` if the message may have a hidden header.
"""

from amqbroker.queues.link_ids import may_have_link_id, without_link_id
from amqbroker.wire.addresses import has_bcc, without_bcc
from amqbroker.wire.escaped_headers import may_have_escaped_headers, unescape_headers


def may_have_hidden_headers(header: bytes) -> bool:
    """Return whether the header may contain a hidden header. False positives are possible."""
    return has_bcc(header) or may_have_link_id(header) or may_have_escaped_headers(header)


def without_hidden_headers(header: bytes) -> bytes:
    """Return the header as clients see it."""
    return without_link_id(as_seen_by_links(header))


def as_seen_by_links(header: bytes) -> bytes:
    """Return the header as clients see it, but with its link id."""
    return unescape_headers(without_bcc(header))
