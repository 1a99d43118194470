"""Server-generated names, direct reply-to addresses, and resource names in error messages.

Source: RabbitMQ's `rabbit_guid:binary` (16 random bytes in unpadded URL-safe base64) and
`rabbit_misc:rs`.
"""

import base64
from random import Random
from typing import Final

from amqbroker.errors import access_refused, precondition_failed

# Clients cannot declare a queue or an exchange whose name starts with this.
RESERVED_PREFIX: Final = "amq."
# The argument that replaces GENERATED_PREFIX in the name of a server-named queue.
PREFIX_ARGUMENT: Final = "x-name-prefix"
GENERATED_PREFIX: Final = "amq.gen"
PREFIX_BYTES_MAX: Final = 64
# The pseudo-queue that clients consume from to use direct reply-to (sessions/consume/reply_to.py).
REPLY_QUEUE: Final = "amq.rabbitmq.reply-to"
# The prefix of the generated addresses that replace REPLY_QUEUE in the `reply_to` property.
REPLY_PREFIX: Final = REPLY_QUEUE + "."
# An address is the encoded exchange name and routing key. With the default exchange, the routing
# key starts at byte 2, after the two length bytes.
REPLY_PREFIX_BYTES: Final = REPLY_PREFIX.encode()
REPLY_KEY_OFFSET: Final = 2 + len(REPLY_PREFIX_BYTES)
# The argument that marks the exchanges and queues that links declare for their own use.
INTERNAL_PURPOSE: Final = "x-internal-purpose"
SHOVEL_PURPOSE: Final = "shovel"


def generate_name(prefix: str, random: Random) -> str:
    """Return `prefix-` plus 22 URL-safe characters, for a server-named queue or a consumer tag."""
    return f"{prefix}-{base64.urlsafe_b64encode(random.randbytes(16)).rstrip(b'=').decode()}"


def generate_queue_name(requested_prefix: object, random: Random) -> str:
    """Name a server-named queue, given the value of PREFIX_ARGUMENT. Only text has an effect."""
    text = requested_prefix if isinstance(requested_prefix, str) else ""
    prefix = strip_line_ends(text) or GENERATED_PREFIX
    if len(text.encode()) > PREFIX_BYTES_MAX:
        raise precondition_failed(
            f"Queue name prefix '{prefix}' exceeds the {PREFIX_BYTES_MAX}-byte limit"
        )
    if prefix.startswith(RESERVED_PREFIX) and not prefix.startswith(GENERATED_PREFIX):
        raise access_refused(f"{PREFIX_ARGUMENT} '{prefix}' contains reserved prefix 'amq.*'")
    return generate_name(prefix, random)


def queue_resource(name: str, vhost: str) -> str:
    """Describe a queue as RabbitMQ's errors do: `queue 'q' in vhost '/'`."""
    return f"queue '{name}' in vhost '{vhost}'"


def exchange_resource(name: str, vhost: str) -> str:
    """Describe an exchange as RabbitMQ's errors do: `exchange 'x' in vhost '/'`."""
    return f"exchange '{name}' in vhost '{vhost}'"


def strip_line_ends(name: str) -> str:
    """Remove CR and LF from a name, as RabbitMQ does in declare, delete and bind."""
    return name.replace("\r", "").replace("\n", "") if "\r" in name or "\n" in name else name


def is_reply_address(address: bytes) -> bool:
    """Return whether an address (exchange and routing key) is a direct reply-to address."""
    return address[0] == 0 and address[2:REPLY_KEY_OFFSET] == REPLY_PREFIX_BYTES


def decode_name(encoded: bytes) -> str:
    """Decode an exchange name or routing key. Bytes that are not UTF-8 become surrogates."""
    try:
        # Compiled code decodes much faster without an error handler.
        return encoded.decode()
    except UnicodeDecodeError:
        return encoded.decode("utf-8", "surrogateescape")
