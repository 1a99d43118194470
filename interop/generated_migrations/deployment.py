"""Declares an estate in two brokers, and deletes it again."""

from dataclasses import replace
from typing import Any, Final

from interop.clients.python.address import Address
from interop.generated_migrations.model import HOME, REMOTE, Estate, Link, Uri
from interop.links.servers import Server
from interop.links.sites import ALL_PERMISSIONS, check
from interop.management.api import path

#: The clients and links log in as this user, whom the migration must bring along.
_USER: Final = "app"


def add_user(server: Server[Any]) -> None:
    """Create the user that all deployments in a broker share."""
    server.api.put(f"users/{_USER}", {"password": _USER, "tags": ""})


class Deployment:
    """The virtual hosts of an estate, whose names start with `label`."""

    def __init__(self, estate: Estate, label: str, home: Server[Any], remote: Server[Any]) -> None:
        self.estate = estate
        self.home = home
        self._remote = remote
        self._label = f"{label}{estate.seed}"
        used = {item["vhost"] for items in estate.definitions.values() for item in items}
        self._sites = sorted({HOME, *used})

    def address(self, site: str, home: Server[Any]) -> Address:
        """Return the address of a site for a client that takes `home` for the migrated broker."""
        server = self._remote if site == REMOTE else home
        return replace(server.address, user=_USER, password=_USER, vhost=self._vhost(site))

    def declare(self) -> None:
        for site in self._sites:
            api, vhost = self._server(site).api, self._vhost(site)
            api.put(path("vhosts", vhost), {})
            for user in ("guest", _USER):
                api.put(path("permissions", vhost, user), ALL_PERMISSIONS)
            document = {
                section: [item | {"vhost": vhost} for item in items if item["vhost"] == site]
                for section, items in self.estate.definitions.items()
            }
            check(api.ask("POST", "definitions", document))
        self.put_links(self.estate.links, self.home)

    def put_links(self, links: list[Link], home: Server[Any]) -> None:
        """Create or change links in RabbitMQ, so that they take `home` for the migrated broker."""
        for link in links:
            self._put(link, home)

    def runs(self, link: Link) -> bool:
        """Return whether RabbitMQ runs a link."""
        api = self._server(link.site).api
        listing, name, state = (
            ("federation-links", "upstream", "status")
            if "uri" in link.value
            else ("shovels", "name", "state")
        )
        rows = check(api.ask("GET", path(listing, self._vhost(link.site))))
        return any((row[name], row[state]) == (link.name, "running") for row in rows)

    def delete_links(self, links: list[Link]) -> None:
        for link in links:
            self._server(link.site).api.ask("DELETE", self._path(link))

    def delete(self) -> None:
        self.delete_links(self.estate.links)
        for site in self._sites:
            self._server(site).api.ask("DELETE", path("vhosts", self._vhost(site)))

    def _put(self, link: Link, home: Server[Any]) -> None:
        def resolve(uri: Uri) -> str:
            if uri.has_host or (uri.site == REMOTE) != (link.site == REMOTE):
                return self.address(uri.site, home).uri()
            return f"amqp:///{path(self._vhost(uri.site))}"

        value = {key: resolve(v) if isinstance(v, Uri) else v for key, v in link.value.items()}
        self._server(link.site).api.put(self._path(link), {"value": value})

    def _path(self, link: Link) -> str:
        return path("parameters", link.component, self._vhost(link.site), link.name)

    def _server(self, site: str) -> Server[Any]:
        return self._remote if site == REMOTE else self.home

    def _vhost(self, site: str) -> str:
        return f"{self._label}-{site}"
