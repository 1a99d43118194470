"""Parses HTML form submissions: file uploads (multipart/form-data, RFC 7578) and logins."""

from base64 import b64encode
from email.message import Message
from typing import Final
from urllib.parse import parse_qsl

from amqbroker.api.http import bad_request

CRLF: Final = b"\r\n"
# The blank line between the headers and the content of a multipart section.
HEADERS_END: Final = CRLF + CRLF
# Further parts of a form are ignored, because each takes memory.
PARTS_MAX: Final = 100


def extract_file(body: bytes, content_type: str) -> bytes:
    """Return the content of the form field `file`. Raises 400 if it is missing."""
    form = Message()
    form["Content-Type"] = content_type
    boundary = form.get_boundary("")
    if boundary:
        delimiter = CRLF + b"--" + boundary.encode("utf-8", "surrogateescape")
        for part in (CRLF + body).split(delimiter, PARTS_MAX + 1)[1:-1]:
            headers, _, content = part.partition(HEADERS_END)
            if b'name="file"' in headers.replace(b"filename=", b""):
                return content
    raise bad_request("the form has no field 'file'")


def authorization_from_form(body: bytes) -> str:
    """Convert a login form's `username` and `password` fields into an Authorization header."""
    # Latin-1 maps each byte to itself, so the password keeps its encoding.
    fields = dict(parse_qsl(body.decode("latin-1"), encoding="latin-1"))
    pair = f"{fields.get('username', '')}:{fields.get('password', '')}".encode("latin-1")
    return f"Basic {b64encode(pair).decode()}"
