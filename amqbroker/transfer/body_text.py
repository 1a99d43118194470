"""The forms that text takes in a message body, which a filter matches without parsing the body."""

import json
import re
from typing import Final

from amqbroker.wire import properties

# The header in which kombu, and therefore Celery, names a body's compression.
COMPRESSION_HEADER: Final = "compression"
COMPRESSION_FIELD: Final = bytes([len(COMPRESSION_HEADER)]) + COMPRESSION_HEADER.encode()
# Prefixes of `content_encoding`. Spring AMQP appends the character set, as in "gzip, UTF-8".
COMPRESSED_ENCODING: Final = re.compile(
    r"(x-)?(gzip|deflate|zlib|zip|br|bz|zstd|lz|xz|snappy|compress)", re.IGNORECASE
)
# The start of a gzip stream, which some publishers do not declare.
GZIP_MAGIC: Final = b"\x1f\x8b\x08"
HEX_DIGITS_OF_ESCAPE: Final = re.compile(r"(?<=\\u)[0-9a-f]{4}")


def spellings(text: str) -> list[str]:
    """Return the text, and the different ways in which common JSON encoders write it in a string.

    Python escapes all but ASCII, PHP also slashes, and .NET uses capital hexadecimal digits.
    """
    minimal = json.dumps(text, ensure_ascii=False)[1:-1]
    escaped = json.dumps(text)[1:-1]
    capitals = HEX_DIGITS_OF_ESCAPE.sub(lambda found: found.group().upper(), escaped)
    return list(dict.fromkeys([text, minimal, escaped, escaped.replace("/", "\\/"), capitals]))


def is_compressed(header: bytes) -> bool:
    """Return whether a content header declares its body as compressed."""
    if properties.has_entry(header, COMPRESSION_FIELD) and (
        properties.headers_of(header) or {}
    ).get(COMPRESSION_HEADER):
        return True
    encoding = properties.property_text(header, properties.CONTENT_ENCODING)
    if encoding is None or encoding == "utf-8":
        return False
    return COMPRESSED_ENCODING.match(encoding) is not None
