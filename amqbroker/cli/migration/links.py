"""Moves shovels and federation upstreams between the brokers without losing federated messages.

A federated exchange collects its messages in a queue at the upstream, which is named after the
downstream cluster. If both brokers have the same cluster name, one can take over the other's
queue. However, RabbitMQ deletes that queue whenever its link stops, unless the upstream has
`resource-cleanup-mode: never`. Changing that setting stops the link too, and a link that starts
replaces its bindings. During both, a *bridge* receives the messages: the local copy of the upstream
runs with a queue of its own. That queue is deleted only after RabbitMQ's link runs again and the
bridge has caught up. The messages of those few seconds arrive twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic, sleep
from typing import Final, final
from urllib.parse import quote, unquote, urlsplit

from amqbroker.cli.client import EXIT_UNAVAILABLE, BrokerError, request
from amqbroker.cli.ctl.definitions import exported_definitions
from amqbroker.cli.migration import local
from amqbroker.cli.migration.queues import Item, QueueKey, key_of
from amqbroker.cli.migration.rabbitmq import RabbitMQ
from amqbroker.cli.migration.record import BRIDGED, MOVING_LINKS, NEEDED_BRIDGES, Record
from amqbroker.cli.migration.shovels import PROBE_PREFIX, local_uri

UPSTREAM: Final = "federation-upstream"
COMPONENTS: Final = ("shovel", UPSTREAM)
TIMEOUT_S: Final = 30.0
POLL_S: Final = 0.1
# The time that RabbitMQ's link gets to publish the messages that it has fetched.
IN_FLIGHT_S: Final = 1.0
# The time that RabbitMQ's link gets to start, if no plugin reports its state.
START_S: Final = 5.0
_KEEP_QUEUE: Final = {"resource-cleanup-mode": "never"}
_BRIDGE_SUFFIX: Final = " (bridge)"
_BRIDGE: Final = {"resource-cleanup-mode": "default", "queue-suffix": _BRIDGE_SUFFIX}


def describe(link: Item) -> str:
    """Return the name of a link's parameter for a message."""
    return f"{link['component']} '{link.get('name')}' in vhost '{link.get('vhost')}'"


def links_in(definitions: Item) -> list[Item]:
    """Return the parameters that define links."""
    return [item for item in definitions["parameters"] if item.get("component") in COMPONENTS]


def needs_protection(link: Item) -> bool:
    """Return whether stopping a link in RabbitMQ would delete queues at another broker."""
    value = link.get("value")
    if link["component"] != UPSTREAM or not isinstance(value, dict):
        return False
    return not value.items() >= _KEEP_QUEUE.items() and _is_remote(value)


@final
class Links:
    """The changes to the links of both brokers. The methods raise `BrokerError`."""

    def __init__(self, rabbitmq: RabbitMQ, record: Record, vhost: str) -> None:
        self._rabbitmq = rabbitmq
        self._record = record
        self._vhost = vhost

    def remove_old_bridges(self) -> None:
        """Replace the bridges that a killed run has left by paused upstreams."""
        for key, value in self._record.items(BRIDGED, self._vhost):
            self._remove_bridge({**key._asdict(), "component": UPSTREAM, "value": value})

    def protect(self, link: Item) -> None:
        """Make RabbitMQ keep the upstream queues of a link, whose copy here is paused."""
        if not _exchange_links(link):
            return
        protected = {**link, "value": link["value"] | _KEEP_QUEUE}
        with self._bridge(link):
            self._wait_until_drained(link, "")
            sleep(IN_FLIGHT_S)
            self._start_in_rabbitmq(protected)
        local.import_definitions({"parameters": [protected]})

    def take_over(self, links: list[Item]) -> None:
        """Delete links in RabbitMQ, and resume their copies here."""
        self._note_moving(links)
        for link in links:
            if link["component"] != UPSTREAM:
                # A shovel from an exchange misses the messages while it runs in neither broker.
                _set_running(link, True)
            self._rabbitmq.send("DELETE", _path(link))
        deleted = list(map(_entry, links))
        for link in self._moving():
            if link["component"] == UPSTREAM and _entry(link) not in deleted:
                self._stop_orphaned_links(link)
            _set_running(link, True)
            self._note_moved(link)

    def _stop_orphaned_links(self, upstream: Item) -> None:
        """Delete an upstream again if its links have outlived an interrupted request to do so."""
        if not self._rabbitmq.federation_links(key_of(upstream)):
            return
        link = next(
            item
            for item in links_in(exported_definitions())
            if _address(item) == _address(upstream)
        )
        with self._bridge(link):
            self._start_in_rabbitmq(link)
        self._rabbitmq.send("DELETE", _path(link))

    def give_back(self, links: list[Item], running: list[Item]) -> None:
        """Create those of `links` in RabbitMQ that are `running` here, and pause them here."""
        self._note_moving(running)
        moving = list(map(_entry, self._moving()))
        for link in links:
            if _entry(link) not in moving:
                continue
            if link["component"] == UPSTREAM and _exchange_links(link):
                self._pass_on_cluster_name()
                with self._bridge(link):
                    self._start_in_rabbitmq({**link, "value": link["value"] | _KEEP_QUEUE})
            else:
                self._rabbitmq.send("PUT", _path(link), {"value": link["value"]})
                _set_running(link, False)
            self._note_moved(link)

    def _pass_on_cluster_name(self) -> None:
        """Give RabbitMQ this cluster's name, which the definitions lack if it is configured."""
        name = request("status")["cluster_name"]
        if name != self._rabbitmq.cluster_name():
            self._rabbitmq.send("PUT", "global-parameters/cluster_name", {"value": name})

    def _note_moving(self, links: list[Item]) -> None:
        for link in links:
            self._record.put(MOVING_LINKS, _entry(link), True)
        self._record.save()

    def _note_moved(self, link: Item) -> None:
        self._record.put(MOVING_LINKS, _entry(link), None)
        self._record.save()

    def _moving(self) -> list[Item]:
        return [
            dict(zip(("component", "name"), key.name.split(" ", 1), strict=True), vhost=key.vhost)
            for key, _ in self._record.items(MOVING_LINKS, self._vhost)
        ]

    @contextmanager
    def _bridge(self, link: Item) -> Iterator[None]:
        """Run an upstream here with queues of its own, and leave it paused afterwards."""
        self._record.put(BRIDGED, key_of(link), link["value"])
        self._record.save()
        try:
            _set_running(link, False)
            request("set_parameter", **_address(link), value=link["value"] | _BRIDGE)
            _set_running(link, True)
            _wait(lambda: _first_problem(_exchange_links(link)), link)
            yield
        finally:
            self._remove_bridge(link)

    def _remove_bridge(self, link: Item) -> None:
        """Restore the paused upstream. If the bridge cannot catch up, it stays for the next run."""
        key, record = key_of(link), self._record
        if record.get(NEEDED_BRIDGES, key) and _exchange_links(link):
            try:
                self._wait_until_running_in_rabbitmq(link)
                self._wait_until_drained(link, _BRIDGE_SUFFIX)
            except BrokerError as error:
                text = f"{error.plain_explanation}; it keeps running here until the next run"
                raise BrokerError(error.code, error.exit_code, text) from None
        local.import_definitions({"parameters": [{**_address(link), "value": link["value"]}]})
        record.put(BRIDGED, key, None)
        record.put(NEEDED_BRIDGES, key, None)
        record.save()

    def _start_in_rabbitmq(self, link: Item) -> None:
        self._record.put(NEEDED_BRIDGES, key_of(link), True)
        self._record.save()
        self._rabbitmq.send("PUT", _path(link), {"value": link["value"]})

    def _wait_until_running_in_rabbitmq(self, link: Item) -> None:
        # The old link may still be listed as running.
        sleep(IN_FLIGHT_S)
        if self._rabbitmq.federation_links(key_of(link)) is None:
            sleep(START_S)
        else:
            _wait(lambda: _first_problem(self._rabbitmq.federation_links(key_of(link))), link)

    def _wait_until_drained(self, link: Item, suffix: str) -> None:
        """Wait until each upstream queue whose name has this suffix has been empty once."""
        cluster = self._rabbitmq.cluster_name()
        for status in _exchange_links(link):
            self._watch_queue(link, status["details"], cluster, suffix)

    def _watch_queue(self, link: Item, details: Item, cluster: str, suffix: str) -> None:
        """Read a queue's length with a yielding shovel, which also fetches if nobody else does."""
        vhost, name = link["vhost"], f"{PROBE_PREFIX}upstream queue"
        uris = [_with_vhost(uri, vhost) for uri in _uris(link["value"])]
        value = {
            "src-uri": uris,
            "src-queue": _upstream_queue(details, cluster, vhost, uris[0]) + suffix,
            "src-predeclared": True,
            "src-yield": True,
            "dest-uri": local_uri(vhost),
            "dest-exchange": details["exchange"],
        }

        def problem() -> str:
            found = local.rows("list_links", vhost=vhost, kind="shovel")
            status = next(row for row in found if row["name"] == name)
            is_empty = status["backlog"] == 0 and not status["pending"]
            if is_empty or "NOT_FOUND - no queue" in status["reason"]:
                return ""
            return str(status["reason"] or "its upstream queue still has messages")

        request("set_parameter", vhost=vhost, component="shovel", name=name, value=value)
        try:
            _wait(problem, link)
        finally:
            request("clear_parameter", vhost=vhost, component="shovel", name=name)


def _wait(problem: Callable[[], str], link: Item) -> None:
    deadline = monotonic() + TIMEOUT_S
    while text := problem():
        if monotonic() >= deadline:
            raise BrokerError("unavailable", EXIT_UNAVAILABLE, f"{describe(link)}: {text}")
        sleep(POLL_S)


def _first_problem(statuses: list[Item] | None) -> str:
    for status in statuses or []:
        if (state := status.get("state") or status.get("status")) != "running":
            return str(status.get("reason") or status.get("error") or f"its link is {state}")
    return ""


def _exchange_links(link: Item) -> list[Item]:
    return [
        row
        for row in local.rows("list_links", vhost=link["vhost"], kind="federation")
        if row["details"].get("upstream") == link["name"] and row["details"]["type"] == "exchange"
    ]


def _set_running(link: Item, is_running: bool) -> None:
    request("resume_link" if is_running else "pause_link", **_address(link))


def _address(link: Item) -> Item:
    return {key: link[key] for key in ("vhost", "component", "name")}


def _entry(link: Item) -> QueueKey:
    return QueueKey(link["vhost"], f"{link['component']} {link['name']}")


def _path(link: Item) -> str:
    parts = (link["component"], link["vhost"], link["name"])
    return "/".join(["parameters", *(quote(part, safe="") for part in parts)])


def _uris(value: Item) -> list[str]:
    uris = value.get("uri", [])
    return [str(uri) for uri in uris] if isinstance(uris, list) else [str(uris)]


def _is_remote(value: Item) -> bool:
    return any(uri.partition("://")[2].rpartition("@")[2][:1] not in "/?" for uri in _uris(value))


def _upstream_queue(details: Item, cluster: str, vhost: str, uri: str) -> str:
    """Return the name that RabbitMQ gives the upstream queue of an exchange link."""
    name = f"federation: {details['upstream_exchange']} -> {cluster}"
    if unquote(urlsplit(uri).path[1:]) != vhost:
        return f"{name}:{vhost}:{details['exchange']}"
    is_renamed = details["upstream_exchange"] != details["exchange"]
    return f"{name}:{details['exchange']}" if is_renamed else name


def _with_vhost(uri: str, vhost: str) -> str:
    """Return an upstream's URI for a shovel, to which a missing path would mean `/`."""
    parts = urlsplit(uri)
    return uri if parts.path else parts._replace(path=f"/{quote(vhost, safe='')}").geturl()
