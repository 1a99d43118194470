"""Reads definitions and message counts from the HTTP API of the broker that is being migrated."""

from __future__ import annotations

import http.client
import json
import ssl
from base64 import b64encode
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple, final
from urllib.parse import SplitResult, parse_qsl, quote, unquote, urlsplit

from amqbroker.cli.client import EXIT_DATA, EXIT_UNAVAILABLE, EXIT_USAGE, BrokerError

Item = dict[str, Any]

TIMEOUT_S: Final = 60.0
RESPONSE_BYTES_MAX: Final = 1 << 30
_QUEUES: Final = "queues?disable_stats=true"
# For this listing, RabbitMQ asks classic queues for their length instead of reporting a sample that
# is seconds old. It silently omits the queues that do not respond, such as those still recovering.
_QUEUE_TOTALS: Final = f"{_QUEUES}&enable_queue_totals=true"
_QUEUE_STATISTICS: Final = (
    "queues?columns=vhost,name,effective_policy_definition,message_bytes,consumers"
)


class QueueKey(NamedTuple):
    """The identity of a queue, which is the same in both brokers."""

    vhost: str
    name: str

    def __str__(self) -> str:
        return f"queue '{self.name}' in vhost '{self.vhost}'"


@dataclass(frozen=True)
class SourceQueue:
    """A queue of the source. Its counts are None for a stream, and while the queue is down."""

    type: str = "classic"
    is_exclusive: bool = False
    is_auto_delete: bool = False
    ready: int | None = 0
    # The number of messages, including unacknowledged ones.
    messages: int | None = 0

    @property
    def is_stream(self) -> bool:
        return self.type == "stream"

    @property
    def has_exact_counts(self) -> bool:
        """Whether the counts can be trusted.

        RabbitMQ samples a quorum queue every five seconds, and reports 0 until the first sample.
        After a restart, or without a leader, a full quorum queue therefore looks empty.
        """
        return self.type == "classic"

    @property
    def is_temporary(self) -> bool:
        return self.is_exclusive or self.is_auto_delete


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
class Source:
    """A client of the source's HTTP API. Its methods raise `BrokerError`."""

    def __init__(self, url: SplitResult, password: str, ca_file: Path | None = None) -> None:
        self._url = url
        self._user = unquote(url.username or "")
        self._password = password
        self._ca_file = ca_file
        self._address = url.netloc.rpartition("@")[2]

    def __str__(self) -> str:
        return f"{self._url.scheme}://{self._address}"

    def definitions(self) -> Item:
        """Return the source's definitions, including the internal exchanges that exports omit."""
        document = self._object("definitions")
        for section in ("vhosts", "users", "permissions", "parameters", "exchanges", "queues"):
            self._check_rows(document.setdefault(section, []), "definitions")
        exported = {(item.get("vhost"), item.get("name")) for item in document["exchanges"]}
        fields = ("vhost", "name", "type", "durable", "auto_delete", "internal", "arguments")
        document["exchanges"] += [
            {field: item[field] for field in fields if field in item}
            for key, item in self._by_name("exchanges?disable_stats=true").items()
            if item.get("internal") and key not in exported and not key.name.startswith("amq.")
        ]
        return document

    def queues(self) -> dict[QueueKey, SourceQueue]:
        """Return all queues, including those that are down."""
        rows = self._by_name(_QUEUES) | self._by_name(_QUEUE_TOTALS)
        return {key: _read_queue(row) for key, row in rows.items()}

    def queue_statistics(self) -> dict[QueueKey, Item]:
        """Return the policy, size and consumer count of each queue, where they are known."""
        return self._by_name(_QUEUE_STATISTICS)

    def amqp_url(self, given: SplitResult | None) -> SplitResult:
        """Return the URI that shovels connect to, with credentials.

        Parts that `given` lacks are taken from the API's URL and from the source's listeners.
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
        host = str(self._url.hostname)
        address = f"[{host}]:{ports[0]}" if ":" in host else f"{host}:{ports[0]}"
        query = f"cacertfile={quote(str(self._ca_file))}" if is_tls and self._ca_file else ""
        return SplitResult("amqps" if is_tls else "amqp", address, "", query, "")

    def _by_name(self, path: str) -> dict[QueueKey, Item]:
        rows = self._check_rows(self._get(path), path)
        return {QueueKey(str(row.get("vhost")), str(row.get("name"))): row for row in rows}

    def _object(self, path: str) -> Item:
        return self._check_rows([self._get(path)], path)[0]

    def _check_rows(self, rows: object, path: str) -> list[Item]:
        if isinstance(rows, list) and all(isinstance(row, dict) for row in rows):
            return rows
        raise self._invalid_response(path)

    def _get(self, path: str) -> object:
        try:
            status, body = self._request(path)
        except (OSError, UnicodeError, http.client.HTTPException) as error:
            reason = error if isinstance(error, OSError) else "the response is not valid HTTP"
            text = f"cannot reach the HTTP API at {self}: {reason}"
            raise BrokerError("unavailable", EXIT_UNAVAILABLE, text) from None
        if status in (401, 403):
            text = f"{self} refused user '{self._user}': wrong password, or not an administrator"
            raise BrokerError("bad-data", EXIT_DATA, text)
        if status != 200:
            raise self._invalid_response(path, f"has the status {status}")
        if len(body) > RESPONSE_BYTES_MAX:
            raise self._invalid_response(path, "is larger than 1 GiB")
        try:
            return json.loads(body)
        except (ValueError, RecursionError):
            raise self._invalid_response(path) from None

    def _request(self, path: str) -> tuple[int, bytes]:
        connection: http.client.HTTPConnection
        if self._url.scheme == "https":
            tls = ssl.create_default_context(cafile=self._ca_file)
            connection = http.client.HTTPSConnection(self._address, timeout=TIMEOUT_S, context=tls)
        else:
            connection = http.client.HTTPConnection(self._address, timeout=TIMEOUT_S)
        login = f"{self._user}:{self._password}".encode("utf-8", "surrogateescape")
        headers = {"Authorization": f"Basic {b64encode(login).decode()}"}
        try:
            connection.request("GET", f"{self._url.path.rstrip('/')}/api/{path}", headers=headers)
            with connection.getresponse() as response:
                return response.status, response.read(RESPONSE_BYTES_MAX + 1)
        finally:
            connection.close()

    def _invalid_response(
        self, path: str, problem: str = "is not in RabbitMQ's format"
    ) -> BrokerError:
        text = f"the response of {self} to GET /api/{path.partition('?')[0]} {problem}"
        return BrokerError("unavailable", EXIT_UNAVAILABLE, text)


def _read_queue(row: Item) -> SourceQueue:
    def count(field: str) -> int | None:
        value = row.get(field)
        is_known = row.get("type") != "stream" and row.get("state") not in ("down", "crashed")
        return value if is_known and isinstance(value, int) else None

    return SourceQueue(
        type=str(row.get("type", "classic")),
        is_exclusive=row.get("exclusive") is True,
        is_auto_delete=row.get("auto_delete") is True,
        ready=count("messages_ready"),
        messages=count("messages"),
    )
