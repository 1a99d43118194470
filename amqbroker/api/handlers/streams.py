"""Handlers for the offsets that a stream stores for consumer names."""

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.http import Request, Response, no_content


async def offsets(api: Api, request: Request) -> Response:
    """List a stream's consumer names, with their offsets and lag."""
    vhost, name = request.path_param("vhost"), request.path_param("name")
    columns = ["name", "offset", "lag", "consumers"]
    return Response(await api.rows("list_stream_offsets", vhost=vhost, name=name, columns=columns))


async def set_offset(api: Api, request: Request) -> Response:
    """Set the offset of a consumer name that is not in use."""
    target = _authorized_target(request)
    fields = request.document()
    fields.require("offset")
    offset = fields.data["offset"]
    if isinstance(offset, str) and offset.removeprefix("-").isdigit():
        offset = fields.number("offset", 0)
    await api.run("set_stream_offset", offset=offset, **target)
    return no_content()


async def delete_offset(api: Api, request: Request) -> Response:
    """Forget a consumer name that is not in use."""
    await api.run("delete_stream_offset", **_authorized_target(request))
    return no_content()


def _authorized_target(request: Request) -> dict[str, str]:
    """Return the command arguments that identify the name. Raise 401 unless the user may configure
    the stream.
    """
    vhost, name = request.path_param("vhost"), request.path_param("name")
    access.check_permission(request.user, "configure", "queue", name, vhost)
    return {"vhost": vhost, "name": name, "consumer_name": request.path_param("consumer")}
