"""Forms of browsers and of curl: with a file (multipart/form-data, RFC 7578), or with a login."""

from __future__ import annotations

from base64 import b64encode
from email.message import Message
from typing import Final
from urllib.parse import parse_qsl

from amqbroker.api.http import bad_request

LINE: Final = b"\r\n"
# Between the headers of a part and its content.
HEADERS_END: Final = LINE + LINE


def file_in(body: bytes, content_type: str) -> bytes:
    """The content of the field `file`. Raises 400 if there is none."""
    form = Message()
    form["Content-Type"] = content_type
    boundary = form.get_boundary("")
    if boundary:
        mark = LINE + b"--" + boundary.encode("utf-8", "surrogateescape")
        for part in (LINE + body).split(mark)[1:-1]:
            headers, _, content = part.partition(HEADERS_END)
            if b'name="file"' in headers.replace(b"filename=", b""):
                return content
    raise bad_request("the form has no field 'file'")


def login_in(body: bytes) -> str:
    """The Authorization header that means the same as the fields `username` and `password`."""
    fields = dict(parse_qsl(body))
    pair = b"%b:%b" % (fields.get(b"username", b""), fields.get(b"password", b""))
    return f"Basic {b64encode(pair).decode()}"
