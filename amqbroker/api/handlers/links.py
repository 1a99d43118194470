"""The status and control of shovels and federation links.

Source: RabbitMQ's `rabbit_shovel_mgmt_shovel` and `rabbit_federation_mgmt`. The paths that pause
and resume a shovel are LavinMQ's.
"""

from collections.abc import Iterable, Iterator

from amqbroker.api.api import Api
from amqbroker.api.auth.access import MONITORING, POLICYMAKER, has_tag
from amqbroker.api.handlers import administration
from amqbroker.api.http import Item, Request, Response, no_content, not_authorised
from amqbroker.api.listings.lists import render_list
from amqbroker.auth.users import User
from amqbroker.management.link_fields import (
    FEDERATION,
    SHOVEL,
    federation_fields,
    is_down,
    shovel_fields,
)
from amqbroker.management.parameters import link_author
from amqbroker.transfer.federation.upstreams import Upstreams


async def links(api: Api, request: Request) -> Response:
    """List the shovels and federation links in one format."""
    _check_viewer(request)
    return await _list(api, request, await _rows(api, request, ""))


async def shovels(api: Api, request: Request) -> Response:
    """List the status of shovels."""
    return await _list(api, request, map(shovel_fields, await _rows(api, request, SHOVEL)))


async def federation_links(api: Api, request: Request) -> Response:
    """List the status of federation links."""
    return await _list(api, request, map(federation_fields, await _rows(api, request, FEDERATION)))


async def down_federation_links(api: Api, request: Request) -> Response:
    """List the federation links that have failed, or are blocked or paused."""
    rows = filter(is_down, await _rows(api, request, FEDERATION))
    return await _list(api, request, map(federation_fields, rows))


async def upstreams(api: Api, request: Request) -> Response:
    """List the federation upstreams without credentials, including those that no policy uses."""
    _check_viewer(request)
    items = [
        {
            "vhost": vhost.name,
            "name": upstream.name,
            "uris": [str(uri) for uri in upstream.uris],
            "paused": upstream.is_paused,
            "error": upstream.error,
        }
        for vhost in [api.broker.vhosts[name] for name in api.visible_vhosts(request)]
        for upstream in Upstreams(vhost).by_name.values()
    ]
    return await _list(api, request, items)


async def shovel(api: Api, request: Request) -> Response:
    """Return the parameter that defines a shovel."""
    request.path_params = {**request.path_params, "component": SHOVEL}
    return await administration.parameter(api, request)


async def delete_shovel(api: Api, request: Request) -> Response:
    """Delete a shovel, whatever its state."""
    await api.run("clear_parameter", **_parameter_arguments(request))
    return no_content()


async def restart_shovel(api: Api, request: Request) -> Response:
    """Restart a shovel."""
    vhost, name = request.path_param("vhost"), request.path_param("name")
    await api.run("restart_shovel", vhost=vhost, name=name)
    return no_content()


async def restart_federation_link(api: Api, request: Request) -> Response:
    """Restart a federation link. The node in the path is ignored, because ids are cluster-wide."""
    vhost, link_id = request.path_param("vhost"), request.path_param("id")
    await api.run("restart_federation_link", vhost=vhost, link_id=link_id)
    return no_content()


async def pause(api: Api, request: Request) -> Response:
    """Pause the links of a parameter."""
    await api.run("pause_link", **_parameter_arguments(request))
    return no_content()


async def resume(api: Api, request: Request) -> Response:
    """Resume the links of a parameter."""
    author = link_author(request.user)
    await api.run("resume_link", **_parameter_arguments(request), author=author)
    return no_content()


def may_view_links(user: User) -> bool:
    return has_tag(user, MONITORING, POLICYMAKER)


def _check_viewer(request: Request) -> None:
    if not may_view_links(request.user):
        raise not_authorised("Not monitor or policymaker user")


def _parameter_arguments(request: Request) -> Item:
    """Return the parameter that the path names. The paths under `shovels` have no component."""
    return {
        "vhost": request.path_param("vhost"),
        "component": request.path_params.get("component", SHOVEL),
        "name": request.path_param("name"),
    }


async def _rows(api: Api, request: Request, kind: str) -> Iterator[Item]:
    return await api.iter_visible_rows("list_links", request, kind=kind)


async def _list(api: Api, request: Request, items: Iterable[Item]) -> Response:
    return Response(await render_list(api.pacer, items, request))
