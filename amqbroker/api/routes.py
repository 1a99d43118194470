"""Finds the handler for a request among those of endpoints.py, and checks the user's tag.

Paths are matched segment by segment. A segment in braces is a parameter and may contain any
character, with `%2F` for a slash. A `{vhost}` parameter must name a virtual host that the user may
access. It must exist, except for `topology.BINDING_LISTS`.
"""

from typing import Final, final

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.auth.access import MANAGEMENT, MONITORING, POLICYMAKER
from amqbroker.api.endpoints import SECTIONS, Endpoint
from amqbroker.api.handlers import (
    topology,
)
from amqbroker.api.http import (
    GET,
    Request,
    not_authorised,
    not_found,
)
from amqbroker.auth.users import ADMINISTRATOR

# Maps each user tag to RabbitMQ's error message for a user who lacks that tag.
MISSING_TAG_ERRORS: Final = {
    POLICYMAKER: "Not policymaker user",
    MONITORING: "Not monitor user",
    ADMINISTRATOR: "Not administrator user",
}


@final
class Route:
    """One path pattern of an endpoint."""

    def __init__(self, path: str, endpoint: Endpoint) -> None:
        self.parts = path.split("/")
        self.method = endpoint.method
        self.tag = endpoint.tag
        self.handler = endpoint.handler

    def match(self, parts: list[str]) -> dict[str, str] | None:
        """Return the path parameters, or None if the path does not match."""
        if len(parts) != len(self.parts):
            return None
        names: dict[str, str] = {}
        for pattern, given in zip(self.parts, parts, strict=True):
            if pattern.startswith("{"):
                names[pattern[1:-1]] = given
            elif pattern != given:
                return None
        return names

    def check(self, api: Api, request: Request) -> None:
        """Raise 401 if the user may not make this request, or 404 if the vhost does not exist."""
        user = request.user
        if self.tag != MANAGEMENT and not access.has_tag(user, self.tag):
            raise not_authorised(MISSING_TAG_ERRORS[self.tag])
        vhost = request.path_params.get("vhost")
        if vhost is None:
            return
        lists_bindings = self.handler in topology.BINDING_LISTS
        if vhost not in api.broker.vhosts and not lists_bindings:
            raise not_found(plain=f"there is no virtual host '{vhost}'")
        if self.parts[0] == "vhosts" and access.may_see(user, vhost):
            return
        if self.tag != ADMINISTRATOR:
            access.check_vhost(user, vhost, changes=request.method != GET)


ROUTES: Final = [
    Route(path, endpoint)
    for section in SECTIONS.values()
    for endpoint in section
    for path in endpoint.paths
]
# The routes by the first part of their path, which is never a parameter, and their number of parts.
_CANDIDATES: Final[dict[tuple[str, int], list[Route]]] = {}
for _route in ROUTES:
    _CANDIDATES.setdefault((_route.parts[0], len(_route.parts)), []).append(_route)


def find(parts: list[str], method: str) -> tuple[Route | None, dict[str, str], list[str]]:
    """Find the route for a request, and return (route, path parameters, allowed methods).

    If a route matches, the list of allowed methods is empty. Otherwise the route is None, and the
    list holds the methods that the path supports.
    """
    allowed: list[str] = []
    for route in _CANDIDATES.get((parts[0], len(parts)), ()) if parts else ():
        names = route.match(parts)
        if names is None:
            continue
        if method == route.method:
            return route, names, []
        allowed.append(route.method)
    return None, {}, allowed
