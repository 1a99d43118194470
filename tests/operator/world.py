"""A broker or cluster with two virtual hosts, and with messages in every state."""

import http.client
import json
import time
from base64 import b64encode
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from itertools import count
from typing import NamedTuple
from urllib.parse import quote

import pika

from amqbroker import testing
from amqbroker.auth.passwords import hash_password, rabbit_hash
from amqbroker.commands.registry import Rows
from amqbroker.core.definitions import encoding
from amqbroker.testing.quiescence import wait_for_input
from amqbroker.wire.tables import decode_table
from tests.support.polling import WAIT_S, wait_until

# Each virtual host has objects and messages whose names contain its mark.
MARKS = {"/": "mark-of-prod", "st age/ü": "mark-of-stage"}
VHOSTS = tuple(MARKS)
# The key of the users and the global parameters in a snapshot's definitions.
BROKER = None
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
LARGE_BYTES = 1024 * 1024 + 50
EVERY_TYPE = {
    **{"text": "ü\t=1", "int": -5, "long": 2**40, "flag": True, "void": None},
    **{"bytes": b"\xff\x00", "decimal": Decimal("1.10"), "table": {"list": [1, "a", b"\xfe"]}},
    "time": datetime(2020, 1, 2, tzinfo=UTC),
}
HASHES = {
    "argon": hash_password(b"argon", bytes(16)),
    "sha": rabbit_hash(b"sha", b"salt"),
    "md5 ü": b64encode(bytes(20)).decode(),
    "sha512": b64encode(bytes(68)).decode(),
    "certificate": "",
}
QUORUM = {"x-queue-type": "quorum"}
TO_SINK = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "sink"}
QUEUES = {
    "plain": {},
    "a/b ü%2F#?": {"odd": EVERY_TYPE},
    "quorum": {**QUORUM, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"},
    "dead": {},
    "small": {"x-max-length": 4},
    "held": {},
    "groups": {"x-group-header": "group"},
    "retries": {**QUORUM, "x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000},
    "scheduled": {"x-schedule-header": "due"},
    "dying": {
        **QUORUM,
        **TO_SINK,
        "x-dead-letter-strategy": "at-least-once",
        "x-overflow": "reject-publish",
    },
    "stream": {"x-queue-type": "stream"},
    "temporary": {},
}
EXCHANGES = {"match": "headers", "to pic/ü": "topic", "later": "x-delayed-message"}
# No command names these queues: the sink is always full, and the shovels are always idle.
FIXED_QUEUES = {"sink": {"x-max-length": 0, "x-overflow": "reject-publish"}, "from": {}, "to": {}}


class Found(NamedTuple):
    """A message, and everything about it that a command could change."""

    vhost: str
    place: str
    id: str
    state: str
    redelivered: bool
    delivery_count: int


@dataclass
class Snapshot:
    """`definitions` maps (virtual host, kind, name) to a text that shows each value's type."""

    definitions: dict
    messages: list
    connections: list
    ledgers: list = field(compare=False)
    limited: set = field(compare=False)

    def outside(self, vhost):
        """Return all that does not belong to a virtual host."""
        return {each for each in self.facts() if each[0] != vhost}

    def facts(self):
        definitions = [(*key, value) for key, value in self.definitions.items()]
        return {*definitions, *self.messages, *self.connections}


def shovel(vhost):
    uri = "amqp:///" + quote(vhost, safe="", errors="surrogateescape")
    return {"src-uri": uri, "src-queue": "from", "dest-uri": uri, "dest-queue": "to"}


class World:
    """The system under test. Commands enter through a node that is not the controller."""

    def __init__(self, is_cluster):
        self._stack = ExitStack()
        self.is_cluster = is_cluster
        start = testing.cluster if is_cluster else testing.broker
        self.running = self._stack.enter_context(start(management={"listeners": ["127.0.0.1:0"]}))
        self.bodies = {}
        self._numbers = count()
        self._clients = {}

    def close(self):
        for vhost in list(self._clients):
            self._disconnect(vhost)
        self._stack.close()

    @property
    def _threads(self):
        return self.running._responsive_threads()

    @property
    def entry(self):
        return self._threads[-1]

    @property
    def http_port(self):
        return int(self.entry.wait().http_listeners[0]["port"])

    def run(self, command, /, **arguments):
        """Run a control command, and return its result or its rows. Raises ManagementError."""

        entry = self.entry

        async def run():
            result = await entry.environment.commands.run(command, arguments)
            if isinstance(result, Rows):
                return [dict(zip(result.columns, row, strict=True)) for row in result.rows]
            return result

        return entry.run(run)

    def http(self, method, path, body=None, user="guest"):
        """Send a request, and return its status and its JSON body."""
        login = {"Authorization": "Basic " + b64encode(f"{user}:{user}".encode()).decode()}
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=WAIT_S)
        with closing(connection):
            text = None if body is None else json.dumps(body)
            connection.request(method, f"/api/{path}", text, login)
            with connection.getresponse() as response:
                return response.status, json.loads(response.read() or "null")

    def wait_for_links(self, vhost):
        def have_started():
            states = [row["state"] for row in self.run("list_links", vhost=vhost)]
            return states and {*states} <= {"running", "blocked"}

        wait_until(have_started, "the links have started")

    def restart(self):
        for vhost in list(self._clients):
            self._disconnect(vhost)
        self.running.restart()

    # The contents.

    def stock(self):
        """Replace both virtual hosts, and restore the users."""
        for row in self.run("list_vhosts", columns=["name"]):
            self._disconnect(row["name"])
            self.run("disable_vhost_deletion_protection", name=row["name"])
            self.run("delete_vhost", name=row["name"])
        for row in self.run("list_users", columns=["user"]):
            if row["user"] != "guest":
                self.run("delete_user", name=row["user"])
        for name, stored in HASHES.items():
            password = {"password_hash": stored} if stored else {"no_password": True}
            self.run("add_user", name=name, tags=["policymaker"], **password)
        self.run("set_user_limits", name="argon", limits={"max-channels": 7})
        self.run("set_global_parameter", name="g/ü", value={"a": [1.5, None]})
        for vhost in VHOSTS:
            self._define(vhost)
            self._fill(vhost)

    def _define(self, vhost):
        run, mark = partial(self.run, vhost=vhost), MARKS[vhost]
        self.run("add_vhost", name=vhost, description="about", tags=["tag"])
        self.run("set_vhost_limits", name=vhost, limits={"max-queues": 40})
        for user in "guest", "sha":
            run("set_permissions", name=user, **EVERYTHING)
        run("set_topic_permissions", name="sha", exchange="to pic/ü", write=mark, read="")
        for name, arguments in FIXED_QUEUES.items():
            run("declare_queue", name=name, arguments=arguments)
        run("set_policy", name="cap", pattern="^plain$", definition={"max-length": 1000})
        run("set_policy", name=mark, pattern="^nothing$", definition={"max-length": 1})
        run("set_operator_policy", name="cap", pattern="^dead$", definition={"max-length": 1000})
        run("set_parameter", component="shovel", name="link/ü", value=shovel(vhost))
        upstream = {"uri": "amqp://ann:secret@127.0.0.1:1"}
        run("set_parameter", component="federation-upstream", name="up", value=upstream)
        # An import keeps what the commands would refuse.
        policy = {"name": "p/ü", "pattern": "^nothing$", "definition": {"of-a-plugin": 1}}
        queues = [{"name": "pla\nin"}]
        run("import_definitions", definitions={"policies": [policy], "queues": queues})

    def _fill(self, vhost):
        host, port = self._threads[0].wait().addresses[0]
        properties = {"connection_name": MARKS[vhost]}
        parameters = pika.ConnectionParameters(
            host, port, vhost, heartbeat=0, client_properties=properties
        )
        self._clients[vhost] = pika.BlockingConnection(parameters)
        channel = self._clients[vhost].channel()
        channel.confirm_delivery()
        for name, kind in EXCHANGES.items():
            arguments = {"x-delayed-type": "fanout"} if name == "later" else {"odd": EVERY_TYPE}
            channel.exchange_declare(name, kind, durable=True, arguments=arguments)
        channel.queue_declare(MARKS[vhost], durable=True)
        for name, arguments in QUEUES.items():
            is_temporary = name == "temporary"
            channel.queue_declare(name, durable=True, auto_delete=is_temporary, arguments=arguments)
            for body in b"=text\t  with \n spaces" * 9, b"\xff\x00", b"":
                self._publish(channel, vhost, "", name, body)
        for name, value in EVERY_TYPE.items():
            channel.queue_bind("plain", "match", name, {name: value})
        channel.queue_bind("dead", "later")
        channel.exchange_bind("match", "to pic/ü", "a~b/%.#")
        self._publish(channel, vhost, "later", "", b"later", {"x-delay": 3_600_000})
        self._publish(channel, vhost, "", "scheduled", b"due", {"due": int(time.time()) + 9999})
        self._publish(channel, vhost, "", "a/b ü%2F#?", b"x" * LARGE_BYTES)
        for _ in range(3):
            channel.basic_get("held")
        channel.basic_get("groups")
        # Leave the large message at the head.
        for _ in range(3):
            channel.basic_get("a/b ü%2F#?", auto_ack=True)
        for name, requeue in ("retries", True), ("dying", False), ("quorum", False):
            channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue)

    def _publish(self, channel, vhost, exchange, key, body, headers=None):
        name = f"{MARKS[vhost]}-{next(self._numbers)}"
        self.bodies[name] = body
        headers = {"group": "g", **EVERY_TYPE, **(headers or {})}
        properties = pika.BasicProperties(message_id=name, delivery_mode=2, headers=headers)
        channel.basic_publish(exchange, key, body, properties)

    def _disconnect(self, vhost):
        if client := self._clients.pop(vhost, None):
            with suppress(pika.exceptions.AMQPError):
                client.close()

    # Observation.

    def snapshot(self):
        """Wait until the effects of the last command have ended, and return the state."""
        for client in self._clients.values():
            with suppress(pika.exceptions.AMQPError, ValueError):
                client.process_data_events(0)
        seen = [None]

        def settled():
            seen.append(self._snapshot())
            return seen[-1] == seen[-2] and seen[-1]

        return wait_until(settled, "the broker is at rest")

    def _snapshot(self):
        wait_for_input(self._threads)
        views = [
            each.call(partial(_definitions, each.runner.node.broker)) for each in self._threads
        ]
        if any(view != views[0] for view in views):
            return None
        messages = []
        for vhost in {vhost for vhost, kind, _ in views[0] if kind == "vhost"}:
            result = self.run("search_messages", vhost=vhost, count=1000, body_bytes_max=0)
            if result["problems"]:
                return None
            messages += [
                Found(
                    vhost,
                    each["queue"] or each["delayed_exchange"],
                    each["properties"].get("message_id", ""),
                    *(each[name] for name in ("state", "redelivered", "delivery_count")),
                )
                for each in result["messages"]
            ]
        columns = ["vhost", "name", "ledger", "arguments", "effective_policy_definition"]
        queues = self.run("list_queues", columns=columns)
        clients = self.run(
            "list_connections", columns=["vhost", "name", "state", "client_properties"]
        )
        clients = [each for each in clients if each["state"] not in ("closing", "closed")]
        return Snapshot(
            views[0],
            sorted(messages),
            sorted((each["vhost"], each["name"]) for each in clients if "mark-" in str(each)),
            [(each["name"], each["ledger"]) for each in queues],
            {(each["vhost"], each["name"]) for each in queues if "max-length" in str(each)},
        )


def _check_route_indexes(vhost):
    rules = {name: each.rules for name, each in vhost.queues.items()}
    routes = {name: (x.dead_letter_exchange, x.dead_letter_key) for name, x in rules.items()}
    alternates = {name: (each.alternate, None) for name, each in vhost.exchanges.items()}
    for index, wanted in (vhost.dead_letter_routes, routes), (vhost.alternate_routes, alternates):
        assert index.routes == {name: x for name, x in wanted.items() if x[0] is not None}


def _definitions(broker):
    """Read the definitions from the broker's objects, because a listing could hide a change."""
    found = {(BROKER, "global", name): text for name, text in broker.global_parameters.items()}
    for user in broker.users.users.values():
        table = decode_table(encoding.user_value(user), 0)
        for kind in "permissions", "topic_permissions":
            found |= {(key, kind, user.name): value for key, value in table.pop(kind).items()}
        found[BROKER, "user", user.name] = table
    for vhost in broker.vhosts.values():
        own = {("vhost", vhost.name): (encoding.vhost_value(vhost), vhost.is_traced)}
        _check_route_indexes(vhost)
        for each in vhost.queues.values():
            flags = each.durable, each.auto_delete, each.settings().is_paused
            own["queue", each.name] = *flags, dict(sorted(each.arguments.items()))
        for each in vhost.exchanges.values():
            own["exchange", each.name] = each.durable, each.type_name, each.internal, each.arguments
            for binding in each.bindings():
                own["binding", encoding.binding_key("", each.name, binding)] = True
        for kind, table in ("policy", vhost.policies), ("operator", vhost.operator_policies):
            own |= {(kind, each.name): encoding.policy_value(each) for each in table.ranked()}
        for (component, name), each in vhost.parameters.items():
            own[component, name] = json.loads(each.text), each.is_paused
        found |= {(vhost.name, *key): value for key, value in own.items()}
    return {key: repr(value) for key, value in found.items()}
