"""Serves the static files of the web UI, which are cached on first use."""

from functools import cache
from importlib.resources import files
from typing import Final

from amqbroker.api.http import ApiError, Response

CONTENT_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "svg": "image/svg+xml",
}
INDEX: Final = "index.html"
# The path from which clients download rabbitmqadmin, as with RabbitMQ.
RABBITMQADMIN_PATH: Final = ["cli", "rabbitmqadmin"]
STATIC_DIRECTORY: Final = files("amqbroker.api").joinpath("page")
# The UI may load only its own resources, and other sites may not embed it in a frame.
SECURITY_POLICY: Final = "default-src 'self'; frame-ancestors 'none'; base-uri 'none'"


def static_file_headers(token_origin: str) -> dict[str, str]:
    """Return the headers for the UI's files. The UI may also fetch from `token_origin`, if any."""
    exception = f"; connect-src 'self' {token_origin}" if token_origin else ""
    return {
        "Cache-Control": "no-cache",
        "Content-Security-Policy": SECURITY_POLICY + exception,
        "Referrer-Policy": "no-referrer",
        "X-Content-Type-Options": "nosniff",
    }


def static_file(path: str) -> Response:
    """Return the static file for a path, ignoring any prefix added by a proxy. Raises 404."""
    parts = path.split("/")
    if parts[-2:] == RABBITMQADMIN_PATH:
        program = files("amqbroker.cli").joinpath("rabbitmqadmin.py")
        return Response(body=program.read_bytes(), content_type="text/plain; charset=utf-8")
    # Files are at most one directory deep.
    for name in ("/".join(parts[-2:]), parts[-1] or INDEX):
        if name in _static_file_names():
            return Response(
                body=_read_static_file(name), content_type=CONTENT_TYPES[name.rpartition(".")[2]]
            )
    if "." in parts[-1]:
        raise ApiError(404, "Object Not Found", "Not Found")
    # The UI uses relative links, so its URL must end with a slash. Without `./`, a name with a
    # colon would be a scheme.
    return Response(status=302, headers={"Location": f"./{parts[-1]}/"}, body=b"")


@cache
def _static_file_names() -> frozenset[str]:
    found = []
    for each in STATIC_DIRECTORY.iterdir():
        if each.is_dir():
            found += [f"{each.name}/{file.name}" for file in each.iterdir()]
        else:
            found.append(each.name)
    return frozenset(found)


@cache
def _read_static_file(name: str) -> bytes:
    return STATIC_DIRECTORY.joinpath(*name.split("/")).read_bytes()
