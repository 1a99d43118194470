"""The files of the web page. They are read once, when somebody looks at it."""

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
# Where RabbitMQ has its program, which others download.
TOOL: Final = ["cli", "rabbitmqadmin"]
FOLDER: Final = files("amqbroker.api").joinpath("page")
# Nothing from elsewhere runs in the page, and nobody shows it in a page of theirs.
PAGE_HEADERS: Final = {
    "Cache-Control": "no-cache",
    "Content-Security-Policy": "default-src 'self'; frame-ancestors 'none'; base-uri 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


def page(path: str) -> Answer:
    """One file, whatever prefix a proxy has left in front of it. Raises 404."""
    parts = path.split("/")
    if parts[-2:] == TOOL:
        program = files("amqbroker.cli").joinpath("rabbitmqadmin.py")
        return Answer(octets=program.read_bytes(), kind="text/plain; charset=utf-8")
    # A file is in the folder of the page, or in one of its folders.
    for name in ("/".join(parts[-2:]), parts[-1] or INDEX):
        if name in _names():
            return Answer(octets=_read(name), kind=KINDS[name.rpartition(".")[2]])
    if "." in parts[-1]:
        raise ApiError(404, "Object Not Found", "Not Found")
    # Links on the page begin where it is.
    return Answer(status=302, headers={"Location": f"{parts[-1]}/"}, octets=b"")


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
