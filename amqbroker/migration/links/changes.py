"""Moves shovels and federation upstreams between the brokers without losing federated messages.

A federated exchange collects its messages in a queue at the upstream, which is named after the
downstream cluster. If both brokers have the same cluster name, one can take over the other's
queue. However, RabbitMQ deletes that queue whenever its link stops, unless the upstream has
`resource-cleanup-mode: never`. Changing that setting stops the link too, and a link that starts
replaces its bindings. During both, a *bridge* receives the messages: the local copy of the upstream
runs with a queue of its own. That queue is deleted only after RabbitMQ's link runs again and the
bridge has caught up. The messages of those few seconds arrive twice.
"""

from collections.abc import Callable, Container, Iterator, Set
from contextlib import contextmanager
from time import monotonic, sleep
from typing import Final, final
from urllib.parse import quote, unquote, urlsplit

from amqbroker.console.client import EXIT_UNAVAILABLE, BrokerError, request
from amqbroker.console.definitions import exported_definitions
from amqbroker.migration.brokers import local
from amqbroker.migration.brokers.rabbitmq import RabbitMQ
from amqbroker.migration.brokers.record import (
    BRIDGED,
    MOVING_LINKS,
    NEEDED_BRIDGES,
    Record,
)
from amqbroker.migration.messages.shovels import PROBE_PREFIX, local_uri
from amqbroker.migration.objects.link_values import (
    UPSTREAM,
    describe,
    in_vhost,
    links_in,
    local_vhosts,
    stream_start,
    value_of,
    with_local_ends,
)
from amqbroker.migration.objects.queues import Item, QueueKey, key_of

TIMEOUT_S: Final = 30.0
POLL_S: Final = 0.1
# The time that RabbitMQ's link gets to publish the messages that it has fetched.
IN_FLIGHT_S: Final = 1.0
# The time that RabbitMQ's link gets to start, if no plugin reports its state.
START_S: Final = 5.0
# The states of a link that has reached both of its ends.
_CONNECTED: Final = ("running", "blocked", "flow")
_KEEP_QUEUE: Final = {"resource-cleanup-mode": "never"}
_BRIDGE_SUFFIX: Final = " (bridge)"
_BRIDGE: Final = {"resource-cleanup-mode": "default", "queue-suffix": _BRIDGE_SUFFIX}


def federates_exchange(link: Item) -> bool:
    """Return whether a link that this broker knows is the upstream of an exchange."""
    return link["component"] == UPSTREAM and bool(_exchange_links(link))


def federates_own_exchange(link: Item) -> bool:
    """Return whether an upstream connects exchanges of the same broker."""
    return not _is_remote(value_of(link)) and federates_exchange(link)


def upstream_queues(link: Item, federated: Container[QueueKey | None]) -> list[QueueKey]:
    """Return the local upstream queues of the `federated` queues."""
    rows = _federation_links(link, "queue") if link["component"] == UPSTREAM else []
    return [
        QueueKey(vhost, row["details"]["upstream_queue"])
        for row in rows
        if QueueKey(link["vhost"], row["details"]["queue"]) in federated
        for vhost in local_vhosts(link)
    ]


def needs_protection(link: Item) -> bool:
    """Return whether stopping a link in RabbitMQ would delete queues at another broker."""
    value = link.get("value")
    if link["component"] != UPSTREAM or not isinstance(value, dict):
        return False
    return not value.items() >= _KEEP_QUEUE.items() and _is_remote(value)


@final
class Links:
    """The changes to the links of both brokers. The methods raise `BrokerError`."""

    def __init__(
        self,
        rabbitmq: RabbitMQ,
        record: Record,
        vhost: str,
        addresses: Set[tuple[str, int]],
        force: bool,
    ) -> None:
        """`addresses` are RabbitMQ's own. With `force`, the copy of a link is not checked."""
        self._addresses = addresses
        self._force = force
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
            self._probe_upstream_queues(link, "", must_drain=True)
            sleep(IN_FLIGHT_S)
            self._start_under_bridge(protected)
        local.import_definitions({"parameters": [protected]})

    def start_here(self, link: Item) -> None:
        """Resume the copy of a link, and wait until it works. Otherwise leave it as it was."""
        was_paused = any(row["state"] == "paused" for row in _statuses(link))
        _set_running(link, True)
        try:
            self._verify(lambda: _first_problem(_statuses(link), _CONNECTED), link)
        except BrokerError:
            _set_running(link, not was_paused)
            raise

    def start_in_rabbitmq(self, link: Item) -> None:
        """Create the copy of a link, and wait until it works. A new copy that fails is deleted."""
        existing = [
            with_local_ends(item, self._addresses, self._vhost)["value"]
            for item in self._rabbitmq.parameters()
            if _address(item) == _address(link)
        ]
        if federates_exchange(link):
            self._pass_on_cluster_name()
        # Setting a parameter restarts its link, which deletes the queue of an exchange shovel.
        if existing != [link["value"]]:
            self._rabbitmq.send("PUT", _path(link), {"value": link["value"]})
            sleep(IN_FLIGHT_S)
        try:
            self._verify(lambda: self._problem_in_rabbitmq(link), link)
        except BrokerError:
            if not existing:
                self.delete_in_rabbitmq(link)
            raise

    def delete_in_rabbitmq(self, link: Item) -> None:
        """Delete a link's parameter, if it exists."""
        self._rabbitmq.send("DELETE", _path(link))

    def check_original(self, link: Item) -> None:
        """Raise an error if RabbitMQ reports that it does not run a link."""
        self._verify(lambda: self._problem_in_rabbitmq(link), link)

    def take_over(self, link: Item) -> None:
        """Start the copy of a link here, and delete the original once the copy is known to work."""
        if federates_exchange(link):
            # Two links would replace each other's bindings, so a probe tests the connection.
            if not self._force:
                self._probe_upstream_queues(link, "", must_drain=False)
        else:
            self.start_here(link)
            _let_original_catch_up(link)
        self._note_moving(link, True)
        self.delete_in_rabbitmq(link)
        _set_running(link, True)
        self.start_here(link)
        self._note_moving(link, False)

    def finish_take_overs(self, originals: list[Item]) -> None:
        """Start the copies of the links that an interrupted run has deleted in RabbitMQ."""
        remaining = list(map(_entry, originals))
        for link in links_in(exported_definitions()):
            is_selected = self._vhost in ("", link["vhost"]) and _entry(link) not in remaining
            if is_selected and self.is_moving(link):
                if link["component"] == UPSTREAM:
                    self._stop_orphaned_links(link)
                _set_running(link, True)
                self.start_here(link)
                self._note_moving(link, False)

    def _stop_orphaned_links(self, link: Item) -> None:
        """Recreate and delete an upstream whose links still run after an interrupted deletion."""
        if not self._rabbitmq.federation_links(key_of(link)):
            return
        with self._bridge(link):
            self._start_under_bridge(link)
        self.delete_in_rabbitmq(link)

    def give_back(self, link: Item) -> None:
        """Create a link in RabbitMQ, and pause it here once that copy is known to work."""
        if federates_exchange(link):
            self._note_moving(link, True)
            self._pass_on_cluster_name()
            with self._bridge(link):
                self._start_under_bridge({**link, "value": link["value"] | _KEEP_QUEUE})
        else:
            self.start_in_rabbitmq(link)
            _let_original_catch_up(link)
            _set_running(link, False)
        self._note_moving(link, False)

    def give_back_stream_shovel(self, link: Item) -> None:
        """Return a shovel to RabbitMQ once it has reached the end of its stream here."""

        def problem() -> str:
            rows = _statuses(link)
            is_busy = any(row["pending"] for row in rows)
            return _first_problem(rows) or ("it has not caught up" if is_busy else "")

        self._verify(problem, link)
        self.give_back(link)

    def is_moving(self, link: Item) -> bool:
        """Return whether a run has begun to move a link, and has not finished."""
        return bool(self._record.get(MOVING_LINKS, _entry(link)))

    def _verify(self, problem: Callable[[], str], link: Item) -> None:
        if not self._force:
            _wait(problem, link)

    def _problem_in_rabbitmq(self, link: Item) -> str:
        if link["component"] == UPSTREAM:
            return _first_problem(self._rabbitmq.federation_links(key_of(link)))
        if (rows := self._rabbitmq.shovels()) is None:
            return ""
        found = [row for row in rows if key_of(row) == key_of(link)]
        return _first_problem(found, _CONNECTED) if found else "RabbitMQ has not started it"

    def _pass_on_cluster_name(self) -> None:
        """Give RabbitMQ this cluster's name, which the definitions lack if it is configured."""
        name = request("status")["cluster_name"]
        if name != self._rabbitmq.cluster_name():
            self._rabbitmq.send("PUT", "global-parameters/cluster_name", {"value": name})

    def _note_moving(self, link: Item, is_moving: bool) -> None:
        self._record.put(MOVING_LINKS, _entry(link), is_moving)
        self._record.save()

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
                self._probe_upstream_queues(link, _BRIDGE_SUFFIX, must_drain=True)
            except BrokerError as error:
                text = f"{error.plain_explanation}; it keeps running here until the next run"
                raise BrokerError(error.code, error.exit_code, text) from None
        local.import_definitions({"parameters": [{**_address(link), "value": link["value"]}]})
        record.put(BRIDGED, key, None)
        record.put(NEEDED_BRIDGES, key, None)
        record.save()

    def _start_under_bridge(self, link: Item) -> None:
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

    def _probe_upstream_queues(self, link: Item, suffix: str, *, must_drain: bool) -> None:
        """Wait until each upstream queue with this suffix has been reached, or seen empty."""
        cluster = self._rabbitmq.cluster_name()
        for status in _exchange_links(link):
            self._watch_queue(link, status["details"], cluster, suffix, must_drain)

    def _watch_queue(
        self, link: Item, details: Item, cluster: str, suffix: str, must_drain: bool
    ) -> None:
        """Watch a remote queue through a shovel that consumes only if no other consumer does."""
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
            is_done = is_empty if must_drain else status["state"] in _CONNECTED
            if is_done or "NOT_FOUND - no queue" in status["reason"]:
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


def _first_problem(statuses: list[Item] | None, good: tuple[str, ...] = ("running",)) -> str:
    for status in statuses or []:
        if (state := status.get("state") or status.get("status")) not in good:
            return str(status.get("reason") or status.get("error") or f"its link is {state}")
    return ""


def _let_original_catch_up(link: Item) -> None:
    """Wait for the messages that were published before the copy of a shovel subscribed."""
    if "src-exchange" in value_of(link) or stream_start(link) is not None:
        sleep(IN_FLIGHT_S)


def _statuses(link: Item) -> list[Item]:
    return [
        row
        for row in local.rows("list_links", vhost=link["vhost"])
        if (row["component"], row["parameter"]) == (link["component"], link["name"])
    ]


def _exchange_links(link: Item) -> list[Item]:
    return _federation_links(link, "exchange")


def _federation_links(link: Item, kind: str) -> list[Item]:
    return [
        row
        for row in local.rows("list_links", vhost=link["vhost"], kind="federation")
        if row["details"].get("upstream") == link["name"] and row["details"]["type"] == kind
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
    return uri if parts.path else in_vhost(parts, vhost).geturl()
