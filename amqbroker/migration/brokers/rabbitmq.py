"""A client of RabbitMQ's HTTP API."""

import http.client
import json
from base64 import b64encode
from collections import Counter
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from time import sleep
from typing import Final, final, override
from urllib.parse import SplitResult, parse_qsl, quote, unquote, urlsplit

from amqbroker.console.client import EXIT_DATA, EXIT_UNAVAILABLE, EXIT_USAGE, BrokerError
from amqbroker.management.definitions.export import PRODUCT
from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY
from amqbroker.migration.brokers import clients
from amqbroker.migration.objects.link_values import address_of
from amqbroker.migration.objects.policies import PolicyTable, with_rabbitmq_targets
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, QueueState, key_of
from amqbroker.rabbitmq_versions import (
    ALWAYS_LISTS_CONNECTIONS,
    LIMITS_DELIVERIES,
    Version,
    parse_version,
)
from amqbroker.server.tls.clients import client_context
from amqbroker.text.formats import format_host

# The temporary user as which the shovels of a rollback log in.
ROLLBACK_USER: Final = "amqbroker-rollback"
# A little more than the interval at which RabbitMQ samples quorum queues and streams.
SAMPLE_S: Final = 6.0
# The delivery limit of quorum queues from RabbitMQ 4.0 on.
_DEFAULT_DELIVERY_LIMIT: Final = 20
_LOG_EXCHANGE: Final = "amq.rabbitmq.log"
_REASON_BYTES_MAX: Final = 1000
TIMEOUT_S: Final = 60.0
RESPONSE_BYTES_MAX: Final = 1 << 30
_QUEUES: Final = "queues?disable_stats=true"
# For this listing, RabbitMQ asks classic queues for their length instead of reporting a sample that
# is seconds old. It silently omits the queues that do not respond, such as those still recovering.
_QUEUE_TOTALS: Final = f"{_QUEUES}&enable_queue_totals=true"
_CONNECTION_NAMES: Final = "connections?columns=vhost,name,user_provided_name"
_POLICY: Final = "effective_policy_definition"
_QUEUE_STATISTICS: Final = (
    f"queues?columns=vhost,name,{_POLICY},message_bytes,message_stats,messages_delayed"
)


def split_url(text: str, schemes: tuple[str, str], label: str) -> SplitResult:
    """Parse a URL, or raise a `BrokerError` that does not quote it, as it may have a password."""
    try:
        parts = urlsplit(text)
        is_valid = parts.scheme in schemes and parts.hostname and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid or "#" in text or "@" in parts.path + parts.query.partition("=")[0]:
        text = (
            f"{label} must have the form {schemes[0]}[s]://[USER@]HOST[:PORT], with special "
            "characters percent-encoded"
        )
        raise BrokerError("bad-argument", EXIT_USAGE, text)
    return parts


@final
class RabbitMQ:
    """The other broker. Its methods raise `BrokerError`."""

    def __init__(self, url: SplitResult, password: str, ca_file: Path | None = None) -> None:
        self._url = url
        self._user = unquote(url.username or "")
        self._password = password
        self._ca_file = ca_file
        self._address = url.netloc.rpartition("@")[2]

    @override
    def __str__(self) -> str:
        return f"{self._url.scheme}://{self._address}"

    def definitions(self) -> Item:
        """Return the definitions, including the internal exchanges that exports omit.

        The policies have the same effect in amqbroker as in RabbitMQ.
        """
        document = self._object("definitions")
        for section in (
            "vhosts",
            "users",
            "permissions",
            "parameters",
            "policies",
            "exchanges",
            "queues",
            "bindings",
        ):
            self._check_rows(document.setdefault(section, []), "definitions")
        # RabbitMQ 4.3 also exports the exchange of its log, and the bindings of exclusive queues.
        document["exchanges"] = [x for x in document["exchanges"] if x.get("name") != _LOG_EXCHANGE]
        queues = set(map(key_of, document["queues"]))
        document["bindings"] = [
            item
            for item in document["bindings"]
            if item.get("destination_type") != "queue"
            or (item.get("vhost"), item.get("destination")) in queues
        ]
        exported = {(item.get("vhost"), item.get("name")) for item in document["exchanges"]}
        fields = ("vhost", "name", "type", "durable", "auto_delete", "internal", "arguments")
        document["exchanges"] += [
            {field: item[field] for field in fields if field in item}
            for key, item in self._by_name("exchanges?disable_stats=true").items()
            if item.get("internal") and key not in exported and not key.name.startswith("amq.")
        ]
        return self.with_actual_targets(document)

    def with_actual_targets(self, definitions: Item) -> Item:
        """Return definitions whose policies reach the same queues in amqbroker as here."""
        return (
            definitions if self._is_amqbroker else with_rabbitmq_targets(definitions, self.version)
        )

    @cached_property
    def _product(self) -> Item:
        return self._object("overview")

    @property
    def _is_amqbroker(self) -> bool:
        return self._product.get("product_name") == PRODUCT

    @property
    def version(self) -> Version:
        """RabbitMQ's major and minor version number."""
        found = parse_version(self._product.get("rabbitmq_version"))
        if found is None:
            raise self._invalid_response("overview")
        return found

    def lacks_plugin(self, name: str) -> bool:
        """Return whether a plugin is known not to run. Only statistics reveal that."""
        if self._is_amqbroker or not self.has_statistics():
            return False
        nodes = self._rows("nodes?columns=applications")
        running = [str(x.get("name")) for node in nodes for x in node.get("applications") or []]
        # RabbitMQ 4.2 divides some plugins, as in rabbitmq_federation_common.
        return bool(running) and not any(each.startswith(name) for each in running)

    def check_user(self) -> None:
        """Require an administrator. Other users get incomplete listings instead of errors."""
        if "administrator" not in self._object("whoami").get("tags", ()):
            text = f"user '{self._user}' lacks the tag 'administrator' at {self}"
            raise BrokerError("bad-data", EXIT_DATA, text)

    def cluster_name(self) -> str:
        """Return the cluster's name, or "" if each of its nodes uses its own, NODE@HOST."""
        name = str(self._object("cluster-name").get("name"))
        if "@" not in name or "cluster_name" in [x.get("name") for x in self.global_parameters()]:
            return name
        return "" if len(self._rows("nodes?columns=name")) > 1 else name

    def global_parameters(self) -> list[Item]:
        """Return the global parameters."""
        return self._rows("global-parameters")

    def own_addresses(self, amqp_url: SplitResult) -> set[tuple[str, int]]:
        """Return the hosts and ports by which RabbitMQ's links can be known to reach RabbitMQ."""
        overview = self._object("overview")
        rows = self._check_rows(overview.get("listeners", []), "overview")
        listeners = [row for row in rows if row.get("protocol") in ("amqp", "amqp/ssl")]
        if not rows:
            listeners = [{"node": overview.get("node"), "port": port} for port in self._ports()]
        hosts = {"localhost", "127.0.0.1", "::1", str(self._url.hostname)}
        hosts |= {str(row.get("node")).rpartition("@")[2].lower() for row in listeners}
        addresses = {(host, row.get("port", 0)) for host in hosts for row in listeners}
        return addresses | {address_of(amqp_url)}

    def _ports(self) -> list[int]:
        """Return the ports of all listeners. Without statistics, only a failed check names them."""
        path = "health/checks/port-listener/1"
        [result] = self._check_rows([self._parse(path, 200, self._request("GET", path)[1])], path)
        return list(result.get("ports", []))

    def exchange_types(self) -> set[str]:
        """Return the exchange types, including those of the enabled plugins."""
        types = self._check_rows(self._object("overview").get("exchange_types", []), "overview")
        return {str(item.get("name")) for item in types}

    def queues(self) -> Queues:
        """Return all queues, including those that are down."""
        rows = self._by_name(_QUEUES) | self._by_name(_QUEUE_TOTALS)
        statistics = self._by_name(_QUEUE_STATISTICS)
        listed = self._optional_rows("consumers")
        consumers = Counter(
            key_of(row["queue"])
            for row in listed or []
            if isinstance(row.get("queue"), dict)
            and row.get("consumer_tag") != clients.CONSUMER_TAG
        )
        # Statistics can be disabled, and a new queue has none yet.
        if unsampled := [key for key in rows if statistics.get(key, {}).get(_POLICY) is None]:
            policies = PolicyTable(self._policies("policies"), self._policies("operator-policies"))
            for key in unsampled:
                statistics.setdefault(key, {})[_POLICY] = policies.definition_for(rows[key])
        return {
            key: self._read_queue(row, statistics[key], None if listed is None else consumers[key])
            for key, row in rows.items()
        }

    def has_queue(self, key: QueueKey) -> bool:
        """Return whether a queue exists."""
        return key in self._by_name(_QUEUES)

    def objects(self) -> dict[tuple[str, QueueKey], Item]:
        """Return the row of each "queue" and "exchange", which names its policies."""
        return {
            (kind, key): row
            for kind in ("queue", "exchange")
            for key, row in self._by_name(f"{kind}s?disable_stats=true").items()
        }

    def settings(self) -> list[Item]:
        """Return the policies, the operator policies and the parameters."""
        operator = [
            row | {"component": OPERATOR_POLICY} for row in self._policies("operator-policies")
        ]
        return self._policies("policies") + self.parameters() + operator

    def has_statistics(self) -> bool:
        """Return whether RabbitMQ reports consumers and the sizes of queues."""
        return self._optional_rows("consumers") is not None

    def bindings(self) -> list[Item]:
        """Return all bindings, also those of exclusive queues."""
        return self._rows("bindings")

    def connections(self) -> list[Item] | None:
        """Return the connections, or None if they are unknown because statistics are disabled."""
        rows = self._rows("connections?disable_stats=true")
        is_known = rows or ALWAYS_LISTS_CONNECTIONS.has(self.version) or self.has_statistics()
        return rows if is_known else None

    def shovel_connections(self) -> set[clients.ShovelConnection]:
        """Return the shovels that are connected over the network. Only statistics reveal them."""
        if not self.has_statistics():
            return set()
        current = {
            row.get("name") for row in self.connections() or [] if not clients.is_local_end(row)
        }
        if current - {row.get("name") for row in self._rows(_CONNECTION_NAMES)}:
            # A new connection and its consumers appear only with the next sample.
            sleep(SAMPLE_S)
        consumed = {
            str(row["channel_details"].get("name")): key_of(row["queue"])
            for row in self._rows("consumers")
            if row.get("channel_details") and row.get("queue")
        }
        connections = [row for row in self._rows(_CONNECTION_NAMES) if row.get("name") in current]
        return clients.find_shovels(connections, consumed)

    def parameters(self) -> list[Item]:
        """Return the parameters of all virtual hosts."""
        return self._rows("parameters")

    def shovels(self) -> list[Item] | None:
        """Return the states of the shovels, or None without the plugin that reports them."""
        return self._optional_rows("shovels")

    def delayed_counts(self) -> dict[QueueKey, int | None]:
        """Return the number of waiting messages of each delayed exchange, where it is reported."""
        rows = self._by_name("exchanges?columns=vhost,name,type,messages_delayed")
        return {
            key: row.get("messages_delayed")
            for key, row in rows.items()
            if row.get("type") == "x-delayed-message"
        }

    def federation_links(self, upstream: QueueKey) -> list[Item] | None:
        """Return the links of an upstream, or None without the plugin that reports them."""
        rows = self._optional_rows(f"federation-links/{quote(upstream.vhost, safe='')}")
        return rows and [row for row in rows if row.get("upstream") == upstream.name]

    def send(self, method: str, path: str, body: Item | None = None) -> None:
        """Change something. Deleting a missing object succeeds."""
        status, response = self._request(method, path, body)
        if status >= 300 and (method, status) != ("DELETE", 404):
            reason = response[:_REASON_BYTES_MAX].decode(errors="replace")
            text = f"{self} refused {method} /api/{path} with the status {status}: {reason}"
            raise BrokerError("bad-data", EXIT_DATA, text)

    def amqp_url(self, given: SplitResult | None) -> SplitResult:
        """Return the URI that shovels connect to, with credentials.

        Parts that `given` lacks are taken from the API's URL and from RabbitMQ's listeners.
        """
        url = given or self._listener_url()
        options = dict(parse_qsl(url.query))
        uses_certificate = options.get("auth_mechanism", "").upper() == "EXTERNAL"
        if url.password is not None or "password_file" in options or uses_certificate:
            return url
        login = f"{url.username or quote(self._user, safe='')}:{quote(self._password, safe='')}"
        return url._replace(netloc=f"{login}@{url.netloc.rpartition('@')[2]}")

    def _listener_url(self) -> SplitResult:
        listeners = self._check_rows(self._object("overview").get("listeners", []), "overview")
        # An operator who protects the password with HTTPS does not expect it on a plain socket.
        is_tls = self._url.scheme == "https"
        protocol = "amqp/ssl" if is_tls else "amqp"
        ports = [each.get("port") for each in listeners if each.get("protocol") == protocol]
        if not ports:
            text = f"{self} reports no {protocol} listener: give its address with --amqp"
            raise BrokerError("bad-argument", EXIT_USAGE, text)
        address = f"{format_host(str(self._url.hostname))}:{ports[0]}"
        query = f"cacertfile={quote(str(self._ca_file))}" if is_tls and self._ca_file else ""
        return SplitResult("amqps" if is_tls else "amqp", address, "", query, "")

    def _policies(self, path: str) -> list[Item]:
        rows = self._rows(path)
        return rows and self.with_actual_targets({"policies": rows})["policies"]

    def _by_name(self, path: str) -> dict[QueueKey, Item]:
        return {key_of(row): row for row in self._rows(path)}

    def _rows(self, path: str) -> list[Item]:
        return self._check_rows(self._get(path), path)

    def _object(self, path: str) -> Item:
        return self._check_rows([self._get(path)], path)[0]

    def _check_rows(self, rows: object, path: str) -> list[Item]:
        if isinstance(rows, list) and all(isinstance(row, dict) for row in rows):
            return rows
        raise self._invalid_response(path)

    def _optional_rows(self, path: str) -> list[Item] | None:
        """Return a list, or None if its plugin or the collection of statistics is disabled."""
        status, body = self._request("GET", path)
        if status in (400, 404, 405, 406):
            return None
        return self._check_rows(self._parse(path, status, body), path)

    def _get(self, path: str) -> object:
        return self._parse(path, *self._request("GET", path))

    def _parse(self, path: str, status: int, body: bytes) -> object:
        if status != 200:
            raise self._invalid_response(path, f"has the status {status}")
        if len(body) > RESPONSE_BYTES_MAX:
            raise self._invalid_response(path, "is larger than 1 GiB")
        try:
            return json.loads(body)
        except ValueError, RecursionError:
            raise self._invalid_response(path) from None

    def _request(self, method: str, path: str, body: Item | None = None) -> tuple[int, bytes]:
        try:
            status, response = self._exchange(method, path, body)
        except (OSError, UnicodeError, http.client.HTTPException) as error:
            reason = error if isinstance(error, OSError) else "the response is not valid HTTP"
            text = f"cannot reach the HTTP API at {self}: {reason}"
            raise BrokerError("unavailable", EXIT_UNAVAILABLE, text) from None
        if status in (401, 403):
            text = f"{self} refused user '{self._user}': wrong password, or not an administrator"
            raise BrokerError("bad-data", EXIT_DATA, text)
        return status, response

    def _exchange(self, method: str, path: str, body: Item | None) -> tuple[int, bytes]:
        connection: http.client.HTTPConnection
        if self._url.scheme == "https":
            tls = client_context(self._ca_file)
            connection = http.client.HTTPSConnection(self._address, timeout=TIMEOUT_S, context=tls)
        else:
            connection = http.client.HTTPConnection(self._address, timeout=TIMEOUT_S)
        login = f"{self._user}:{self._password}".encode("utf-8", "surrogateescape")
        headers = {"Authorization": f"Basic {b64encode(login).decode()}"}
        headers["Content-Type"] = "application/json"
        url = f"{self._url.path.rstrip('/')}/api/{path}"
        try:
            connection.request(method, url, None if body is None else json.dumps(body), headers)
            with connection.getresponse() as response:
                return response.status, response.read(RESPONSE_BYTES_MAX + 1)
        finally:
            connection.close()

    def _invalid_response(
        self, path: str, problem: str = "is not in RabbitMQ's format"
    ) -> BrokerError:
        text = f"the response of {self} to GET /api/{path.partition('?')[0]} {problem}"
        return BrokerError("unavailable", EXIT_UNAVAILABLE, text)

    def _read_queue(self, row: Item, statistics: Item, consumers: int | None) -> QueueState:
        kind = str(row.get("type", "classic"))
        is_up = row.get("state") not in ("down", "crashed")

        def count(field: str) -> int | None:
            value = row.get(field)
            return value if is_up and kind != "stream" and isinstance(value, int) else None

        queue = QueueState(
            type=kind,
            is_exclusive=row.get("exclusive") is True,
            is_auto_delete=row.get("auto_delete") is True,
            is_durable=row.get("durable") is True,
            ready=count("messages_ready"),
            messages=count("messages"),
            waiting_retries=statistics.get("messages_delayed") or 0,
            size_bytes=statistics.get("message_bytes"),
            stream_length=row.get("messages") if is_up and kind == "stream" else None,
            consumers=consumers or 0,
            are_consumers_known=consumers is not None,
            gets=clients.count_gets(statistics),
            arguments=row.get("arguments") or {},
            policy=statistics[_POLICY] or {},
        )
        if kind != "quorum":
            return queue
        if queue.has_any("delivery-limit") or not LIMITS_DELIVERIES.has(self.version):
            return replace(queue, delivery_limit=queue.limit("delivery-limit"))
        return replace(queue, delivery_limit=_DEFAULT_DELIVERY_LIMIT)
