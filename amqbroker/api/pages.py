"""Serves the static files of the web UI, which are cached on first use."""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from typing import Final

from amqbroker.api.http import Answer, ApiError

KINDS: Final = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "svg": "image/svg+xml",
}
INDEX: Final = "index.html"
# The path from which clients download rabbitmqadmin, as with RabbitMQ.
TOOL: Final = ["cli", "rabbitmqadmin"]
FOLDER: Final = files("amqbroker.api").joinpath("page")
# The UI may load only its own resources, and other sites may not embed it in a frame.
PAGE_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'self'; frame-ancestors 'none'; base-uri 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


def page(path: str) -> Answer:
    """Return the static file for a path, ignoring any prefix added by a proxy. Raises 404."""
    parts = path.split("/")
    if parts[-2:] == TOOL:
        program = files("amqbroker.cli").joinpath("rabbitmqadmin.py")
        return Answer(body=program.read_bytes(), content_type="text/plain; charset=utf-8")
    # Files are at most one directory deep.
    for name in ("/".join(parts[-2:]), parts[-1] or INDEX):
        if name in _names():
            return Answer(body=_read(name), content_type=KINDS[name.rpartition(".")[2]])
    if "." in parts[-1]:
        raise ApiError(404, "Object Not Found", "Not Found")
    # The UI uses relative links, so its URL must end with a slash.
    return Answer(status=302, headers={"Location": f"{parts[-1]}/"}, body=b"")


@cache
def _names() -> frozenset[str]:
    found = []
    for each in FOLDER.iterdir():
        if each.is_dir():
            found += [f"{each.name}/{file.name}" for file in each.iterdir()]
        else:
            found.append(each.name)
    return frozenset(found)


@cache
def _read(name: str) -> bytes:
    return FOLDER.joinpath(*name.split("/")).read_bytes()
