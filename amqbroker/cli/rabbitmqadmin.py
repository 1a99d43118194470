#!/usr/bin/env python3
"""Manage a broker over its HTTP API, with the commands of RabbitMQ's rabbitmqadmin.

The broker serves this file at http://HOST:15672/cli/rabbitmqadmin. It runs standalone on Python
3.10 or later.

    rabbitmqadmin list queues name messages
    rabbitmqadmin --vhost=/ declare queue name=orders durable=true
    rabbitmqadmin publish routing_key=orders payload=hello
    rabbitmqadmin get queue=orders ackmode=ack_requeue_false
    rabbitmqadmin export definitions.json
    rabbitmqadmin queues declare --name orders --type quorum    (as in version 2)
"""

from __future__ import annotations

import argparse
import base64
import configparser
import http.client
import json
import os
import re
import ssl
import stat
import sys
from collections.abc import Iterable, Sequence
from inspect import signature
from itertools import pairwise
from typing import Any, TextIO
from urllib.parse import quote, urlsplit

# Control characters, and those that reorder the text around them.
CONTROLS = re.compile(r"[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")
Arguments = dict[str, Any]
# The largest request that the broker accepts.
BODY_BYTES_MAX = 32 * 1024 * 1024

# As in server/tls/clients.py, which a downloaded script cannot import. The default flags of Python
# 3.13 reject many private CAs.
VERIFY_FLAGS = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN

# Maps each argument of `list` to (API path, whether a virtual host can be appended to the path,
# default columns).
LISTS = {
    "connections": ("connections", False, "name user channels"),
    "channels": ("channels", False, "name user"),
    "consumers": ("consumers", True, "queue.name consumer_tag"),
    "exchanges": ("exchanges", True, "name type"),
    "queues": ("queues", True, "name messages"),
    "bindings": ("bindings", True, "source destination routing_key"),
    "users": ("users", False, "name tags"),
    "vhosts": ("vhosts", False, "name messages"),
    "permissions": ("permissions", False, "vhost user configure write read"),
    "nodes": ("nodes", False, "name type mem_used"),
    "parameters": ("parameters", False, "component name vhost value"),
    "policies": ("policies", True, "vhost name pattern definition priority"),
    "operator_policies": ("operator-policies", True, "vhost name pattern definition priority"),
    "vhost_limits": ("vhost-limits", True, "vhost value"),
}
# Maps each resource type to (API path, required arguments that are not part of the path).
RESOURCES = {
    "exchange": ("exchanges/{vhost}/{name}", "type"),
    "queue": ("queues/{vhost}/{name}", ""),
    "vhost": ("vhosts/{name}", ""),
    "user": ("users/{name}", "tags"),
    "permission": ("permissions/{vhost}/{user}", "configure write read"),
    "parameter": ("parameters/{component}/{vhost}/{name}", "value"),
    "policy": ("policies/{vhost}/{name}", "pattern definition"),
    "operator_policy": ("operator-policies/{vhost}/{name}", "pattern definition"),
    "vhost_limit": ("vhost-limits/{vhost}/{name}", "value"),
}
BINDING = "bindings/{vhost}/e/{source}/{kind}/{destination}"
# Maps each command name to the name of the method that implements it.
COMMANDS = {
    **{name: name for name in ("list", "show", "declare", "delete", "close", "purge", "publish")},
    **{"get": "get", "export": "export", "import": "import_"},
}
# Arguments whose values are parsed as JSON.
JSON = ("arguments", "definition", "value", "properties", "priority")
# Arguments whose values are parsed as booleans.
FLAGS = ("auto_delete", "durable", "internal", "tracing", "if_empty", "if_unused")
# The arguments of each command, besides `vhost`. For `declare`, also those in the resource's path
# and its required ones.
KNOWN_ARGUMENTS = {
    "exchange": "durable auto_delete internal arguments",
    "queue": "durable auto_delete arguments node queue_type",
    "vhost": "tracing description tags default_queue_type",
    "user": "password password_hash hashing_algorithm",
    "policy": "priority apply-to",
    "operator_policy": "priority apply-to",
    "binding": "source destination destination_type routing_key arguments properties_key",
    "publish": "routing_key exchange payload payload_encoding properties",
    "get": "queue count ackmode encoding payload_file truncate",
}
# The conditions with which each resource can be deleted.
CONDITIONS = {"queue": "if_empty if_unused", "exchange": "if_unused"}
FORMATS = ("table", "tsv", "long", "kvp", "bash", "raw_json", "pretty_json")
# The options with which rabbitmqadmin 2 gives a command its arguments.
ARGUMENTS_2 = (
    "name type durable auto-delete arguments source destination destination-type routing-key file "
    "default-queue-type description password-hash tags configure write read component value "
    "pattern apply-to priority definition"
)


class CommandError(Exception):
    """A command failed; the message is shown to the user."""


def convert_version_2(argv: Sequence[str]) -> Sequence[str]:
    """Rewrite a command of rabbitmqadmin 2, which has options in place of `name=value` words."""
    for at, pair in enumerate(pairwise(argv)):
        before, after = argv[:at], argv[at + 2 :]
        # `-V queues list users` is not `queues list`.
        is_noun_first = pair[0].endswith("s") and (not after or after[0].startswith("-"))
        verb, noun = pair[::-1] if is_noun_first and pair[1] in COMMANDS else pair
        kind = noun.replace("policies", "policy").removesuffix("s")
        if verb in COMMANDS and kind in (*RESOURCES, "binding", "definition"):
            break
    else:
        return argv
    if verb == "list":
        return [*before, verb, noun, *after]
    parser = argparse.ArgumentParser("rabbitmqadmin", add_help=False, allow_abbrev=False)
    own = {"user": ["password"], "permission": ["user", "username"]}.get(kind, [])
    for name in (*ARGUMENTS_2.split(), *own):
        parser.add_argument(f"--{name}", default=argparse.SUPPRESS)
    parsed, rest = parser.parse_known_args(after)
    given = vars(parsed)
    # In version 1, --username and --password can follow the command, and are the login.
    if not given or any(word[:1] != "-" and "=" in word for word in rest):
        return argv
    if "file" in given:
        if any(word.startswith(("-V", "--vhost")) for word in (*before, *rest)):
            raise CommandError(f"this form covers all virtual hosts: use `-V NAME {verb} FILE`")
        return [*before, *rest, "--vhost=", verb, given["file"]]  # for all virtual hosts
    defaults = {"exchange": {"type": "direct"}, "user": {"tags": ""}}.get(kind, {})
    names = {"username": "user", "apply_to": "apply-to"}
    names |= {"type": "queue_type"} if kind == "queue" else {}
    words = [f"{names.get(name, name)}={value}" for name, value in (defaults | given).items()]
    return [*before, *rest, verb, kind, *words]


def read_options(argv: Sequence[str]) -> argparse.Namespace:
    """Parse the command line, with defaults from the configuration file.

    The command and its arguments are returned in `words`.
    """
    parser = argparse.ArgumentParser(
        prog="rabbitmqadmin", description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("-c", "--config", default=os.path.expanduser("~/.rabbitmqadmin.conf"))
    add("-N", "--node", default="default", help="configuration file section to use")
    add("-H", "--host", "--hostname", dest="hostname", default="localhost")
    add("-P", "--port", type=int, default=15672)
    add("--path-prefix", default="", help="URL path before /api")
    add("-V", "--vhost", help="virtual host (default: all for list, / otherwise)")
    add("-u", "--username", default="guest")
    add("-p", "--password", default="guest")
    add("-U", "--base-uri", help="such as https://host:15671/prefix")
    add("-q", "--quiet", action="store_true", help="omit success messages; print bare tsv values")
    add("-s", "--ssl", action="store_true")
    add("--ssl-key-file")
    add("--ssl-cert-file")
    add("--ssl-ca-cert-file")
    add("--ssl-disable-hostname-verification", action="store_true")
    add("-k", "--ssl-insecure", action="store_true", help="skip certificate verification")
    add("-t", "--request-timeout", type=float, default=120.0)
    add("-f", "--format", choices=FORMATS, default="table")
    add("-S", "--sort")
    add("-R", "--sort-reverse", action="store_true")
    add("-d", "--depth", type=int, default=1, help="accepted for compatibility; ignored")
    add("--use-tls", dest="ssl", action="store_true")
    add("--tls-ca-cert-file", dest="ssl_ca_cert_file")
    add("--non-interactive", dest="format", action="store_const", const="tsv")
    add("--idempotently", action="store_true", help="let `delete` succeed if nothing is found")
    for name in ("TARGET_HOST", "TARGET_PORT", "TARGET_VHOST", "USERNAME", "PASSWORD", "BASE_URI"):
        if value := os.environ.get(f"RABBITMQADMIN_{name}"):
            option = name.lower().removeprefix("target_")
            parser.set_defaults(**{"hostname" if option == "host" else option: value})
    add("words", nargs="*", metavar="command", help="list, show, declare, delete, purge, ...")
    file = configparser.ConfigParser()
    known, _ = parser.parse_known_args(argv)
    file.read(known.config, "utf-8-sig")
    if file.has_section(known.node):
        section = file[known.node]
        flags = {name for name in section if isinstance(getattr(known, name, None), bool)}
        parser.set_defaults(
            **{
                name: section.getboolean(name) if name in flags else section[name]
                for name in section
            }
        )
    options = parser.parse_intermixed_args(argv)
    if options.base_uri:
        uri = urlsplit(options.base_uri)
        options.ssl = uri.scheme == "https"
        options.hostname, options.path_prefix = uri.hostname, uri.path.rstrip("/")
        options.port = uri.port or (443 if options.ssl else 80)
    return options


class Broker:
    """A client for the broker's HTTP API."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options

    def _create_connection(self) -> http.client.HTTPConnection:
        options = self.options
        address = {
            "host": options.hostname,
            "port": options.port,
            "timeout": options.request_timeout,
        }
        if not options.ssl:
            return http.client.HTTPConnection(**address)
        context = ssl.create_default_context(cafile=options.ssl_ca_cert_file)
        context.verify_flags = VERIFY_FLAGS
        if options.ssl_insecure or options.ssl_disable_hostname_verification:
            context.check_hostname = False
        if options.ssl_insecure:
            context.verify_mode = ssl.CERT_NONE
        if options.ssl_cert_file:
            context.load_cert_chain(options.ssl_cert_file, options.ssl_key_file)
        return http.client.HTTPSConnection(context=context, **address)

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request and return the decoded JSON response, or None if it has no body."""
        options = self.options
        login = base64.b64encode(f"{options.username}:{options.password}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
        connection = self._create_connection()
        try:
            text = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, f"{options.path_prefix}/api/{path}", text, headers)
            response = connection.getresponse()
            data = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            address = f"{options.hostname}:{options.port}"
            raise CommandError(f"Could not connect to {address}: {error}") from None
        finally:
            connection.close()
        for line in json.loads(response.headers.get("X-Import-Warnings", "[]")):
            sys.stderr.write(_for_terminal(f"warning: {line}\n", sys.stderr))
        if response.status == 404 and method == "DELETE" and options.idempotently:
            return None
        if response.status >= 400:
            raise CommandError(f"{response.status} {response.reason}: {_error_reason(data)}")
        return json.loads(data) if data else None


def _error_reason(data: str) -> str:
    try:
        return str(json.loads(data)["reason"])
    except (ValueError, KeyError, TypeError):
        return data


def read_arguments(words: Iterable[str], known: str) -> Arguments:
    """Parse a command's `name=value` arguments, whose names must be among the `known` words."""
    found: Arguments = {}
    for word in words:
        name, equals, text = word.partition("=")
        if not equals:
            raise CommandError(f"'{word}' is not of the form name=value")
        if name not in (names := sorted(set(known.split()))):
            raise CommandError(f"unknown argument '{name}'; choose from {', '.join(names)}")
        if name in FLAGS:
            if text.lower() not in ("true", "false"):
                raise CommandError(f"{name} must be true or false, not '{text}'")
            found[name] = text.lower() == "true"
        elif name in JSON:
            try:
                found[name] = json.loads(text)
            except (ValueError, RecursionError) as error:
                raise CommandError(f"{name} is not valid JSON: {error}") from None
        else:
            found[name] = text
    return found


def fill_path(pattern: str, arguments: Arguments) -> str:
    """Fill in a path template from `arguments`, and remove the used entries from `arguments`."""
    parts = []
    for part in pattern.split("/"):
        if part.startswith("{"):
            name = part[1:-1]
            if name not in arguments:
                raise CommandError(f"the argument {name}= is missing")
            part = quote(str(arguments.pop(name)), safe="", errors="surrogateescape")
        parts.append(part)
    return "/".join(parts)


class Commands:
    """The commands, one method each. A method receives the words that follow the command name."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.broker = Broker(options)

    def info(self, text: str) -> None:
        """Print a success message, unless --quiet was given."""
        if not self.options.quiet:
            echo(text)

    def with_vhost(self, words: Iterable[str], known: str) -> Arguments:
        """Parse the arguments and add the default virtual host."""
        return {"vhost": self.options.vhost or "/", **read_arguments(words, f"vhost {known}")}

    def list(self, kind: str, *columns: str) -> None:
        """List the resources of one type."""
        if kind not in LISTS:
            raise CommandError(f"cannot list '{kind}'; choose from {', '.join(LISTS)}")
        path, has_vhost, default_columns = LISTS[kind]
        vhost = self.options.vhost
        if vhost and has_vhost:
            path += f"/{quote(vhost, safe='')}"
        query = []
        if self.options.sort:
            reverse = str(self.options.sort_reverse).lower()
            query = [f"sort={quote(self.options.sort)}", f"sort_reverse={reverse}"]
        rows = self.broker.request("GET", f"{path}?{'&'.join(query)}")
        if vhost and not has_vhost:
            rows = [row for row in rows if row.get("vhost", vhost) == vhost]
        self.show_rows(rows, columns or default_columns.split())

    def show(self, kind: str, *columns: str) -> None:
        """Show the overview."""
        if kind != "overview":
            raise CommandError("only the overview can be shown")
        default_columns = (
            "rabbitmq_version",
            "cluster_name",
            "queue_totals.messages",
            "object_totals.queues",
        )
        self.show_rows([self.broker.request("GET", "overview")], columns or default_columns)

    def show_rows(self, rows: Sequence[Arguments], columns: Sequence[str]) -> None:
        """Print rows in the chosen format."""
        form = self.options.format
        if form in ("raw_json", "pretty_json"):
            echo(json.dumps(rows, indent=2 if form == "pretty_json" else None))
            return
        cells = [[_shown_cell(_lookup(row, column)) for column in columns] for row in rows]
        if form == "bash":
            echo(" ".join(row[0] for row in cells))
        elif form == "tsv":
            values = [[_lookup(row, column) for column in columns] for row in rows]
            is_quiet = self.options.quiet
            if not is_quiet:
                values.insert(0, [*columns])
            for line in values:
                echo("\t".join(_tsv_cell(value, is_quiet) for value in line))
        elif form == "kvp":
            for row in cells:
                echo(" ".join(f'{name}="{cell}"' for name, cell in zip(columns, row, strict=True)))
        elif form == "long":
            width = max(map(len, columns))
            for row in cells:
                pairs = zip(columns, row, strict=True)
                echo("\n".join(f"{name:>{width}}: {cell}" for name, cell in pairs) + "\n")
        elif cells:
            _print_table(list(columns), cells)
        else:
            echo("No items")

    def declare(self, kind: str, *words: str) -> None:
        """Create a resource."""
        arguments = self.with_vhost(words, _arguments_of(kind))
        if kind == "binding":
            arguments["kind"] = arguments.pop("destination_type", "queue")[0]
            self.broker.request("POST", fill_path(BINDING, arguments), arguments)
        elif kind in RESOURCES:
            pattern, required = RESOURCES[kind]
            if kind == "queue" and "queue_type" in arguments:
                table = arguments.setdefault("arguments", {})
                table["x-queue-type"] = arguments.pop("queue_type")
            if kind in ("queue", "exchange"):
                arguments.setdefault("durable", True)
            path = fill_path(pattern, arguments)
            missing = [name for name in required.split() if name not in arguments]
            if missing:
                raise CommandError(f"the argument {missing[0]}= is missing")
            self.broker.request("PUT", path, arguments)
        else:
            raise CommandError(
                f"cannot declare '{kind}'; choose from {', '.join([*RESOURCES, 'binding'])}"
            )
        self.info(f"{kind} declared")

    def delete(self, kind: str, *words: str) -> None:
        """Delete a resource."""
        conditions = CONDITIONS.get(kind, "")
        arguments = self.with_vhost(words, f"{_arguments_of(kind)} {conditions}")
        if kind == "binding":
            arguments["kind"] = arguments.pop("destination_type", "queue")[0]
            if "properties_key" not in arguments:
                if arguments.get("arguments"):
                    raise CommandError("give the properties_key= that `list bindings` shows")
                key = quote(arguments.get("routing_key", ""), safe="").replace("~", "%7E")
                arguments["properties_key"] = key or "~"
            path = fill_path(BINDING, arguments)
            # The key is already percent-encoded, as printed by `list bindings`.
            path += f"/{quote(arguments['properties_key'], safe='%')}"
        elif kind in RESOURCES:
            path = fill_path(RESOURCES[kind][0], arguments)
        else:
            raise CommandError(
                f"cannot delete '{kind}'; choose from {', '.join([*RESOURCES, 'binding'])}"
            )
        query = [f"{x.replace('_', '-')}=true" for x in conditions.split() if arguments.get(x)]
        self.broker.request("DELETE", f"{path}?{'&'.join(query)}")
        self.info(f"{kind} deleted")

    def close(self, kind: str, *words: str) -> None:
        """Close a connection."""
        if kind != "connection":
            raise CommandError("only a connection can be closed")
        arguments = read_arguments(words, "name")
        self.broker.request("DELETE", fill_path("connections/{name}", arguments))
        self.info("connection closed")

    def purge(self, kind: str, *words: str) -> None:
        """Delete a queue's ready messages."""
        if kind != "queue":
            raise CommandError("only a queue can be purged")
        arguments = self.with_vhost(words, "name")
        self.broker.request("DELETE", fill_path("queues/{vhost}/{name}/contents", arguments))
        self.info("queue purged")

    def publish(self, *words: str) -> None:
        """Publish a message. The payload defaults to standard input."""
        arguments: Arguments = {"exchange": "amq.default", "properties": {}}
        arguments |= self.with_vhost(words, KNOWN_ARGUMENTS["publish"])
        arguments.setdefault("payload_encoding", "string")
        if "payload" not in arguments:
            arguments["payload"] = sys.stdin.buffer.read().decode(errors="surrogateescape")
        path = fill_path("exchanges/{vhost}/{exchange}/publish", arguments)
        if self.broker.request("POST", path, arguments)["routed"]:
            self.info("Message published")
        else:
            self.info("Message published but NOT routed")

    def get(self, *words: str) -> None:
        """Fetch messages from a queue."""
        arguments = {"count": "1", "ackmode": "ack_requeue_true", "encoding": "auto"}
        arguments |= self.with_vhost(words, KNOWN_ARGUMENTS["get"])
        file, is_removed = arguments.pop("payload_file", ""), arguments["ackmode"].endswith("false")
        path = fill_path("queues/{vhost}/{queue}/get", arguments)
        # The output may be the only copy of the messages, so check first that it can hold them.
        if file and arguments["count"] != "1":
            raise CommandError("payload_file holds one message: omit count")
        if file and file != "-":
            os.close(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600))
        if is_removed and not file and self.options.format == "bash":
            raise CommandError("the format bash omits the bodies: choose another")
        found = self.broker.request("POST", path, arguments)
        if file and found:
            body = found[0]["payload"]
            is_text = found[0]["payload_encoding"] == "string"
            self._write(
                file, body.encode() if is_text else base64.b64decode(body), f"Written to '{file}'"
            )
            return
        for each in found if is_removed and self.options.format == "tsv" else ():
            if (
                each["payload_encoding"] == "string"
                and _tsv_cell(each["payload"], self.options.quiet) != each["payload"]
            ):
                each["payload"] = base64.b64encode(each["payload"].encode()).decode()
                each["payload_encoding"] = "base64"
        columns = "routing_key exchange message_count payload payload_bytes payload_encoding"
        self.show_rows(found, [*columns.split(), "redelivered", "properties"])

    def _write(self, file: str, content: bytes, success: str) -> None:
        """Write to a file, or to standard output for `-`."""
        if file == "-":
            sys.stdout.buffer.write(content)
        else:
            write_private(file, content)
            self.info(success)

    def _definitions_path(self) -> str:
        vhost = self.options.vhost
        return f"definitions/{quote(vhost, safe='')}" if vhost else "definitions"

    def export(self, file: str) -> None:
        """Write definitions to a file."""
        found = self.broker.request("GET", self._definitions_path())
        success = f'Exported definitions for {self.options.hostname} to "{file}"'
        self._write(file, json.dumps(found, indent=2).encode(), success)

    def import_(self, file: str) -> None:
        """Read definitions from a file."""
        with open(sys.stdin.fileno() if file == "-" else file, "rb", closefd=file != "-") as stream:
            found = stream.read(BODY_BYTES_MAX + 1)
        if not 0 < len(found) <= BODY_BYTES_MAX:
            raise CommandError(f"{file} is empty, or larger than {BODY_BYTES_MAX >> 20} MiB")
        self.broker.request("POST", self._definitions_path(), found)
        self.info(f'Uploaded definitions from "{file}" to {self.options.hostname}')


def _arguments_of(kind: str) -> str:
    """Return the arguments with which a resource is declared."""
    path, required = RESOURCES.get(kind, ("{name}", ""))
    return " ".join([*re.findall(r"{(\w+)}", path), required, KNOWN_ARGUMENTS.get(kind, "")])


def echo(text: str) -> None:
    sys.stdout.write(_for_terminal(text, sys.stdout) + "\n")


def _for_terminal(text: str, stream: TextIO, kept: str = "\t\n") -> str:
    """Escape the control characters in text for a terminal, because clients choose names."""
    if not stream.isatty():
        return text
    return CONTROLS.sub(lambda match: match[0] if match[0] in kept else ascii(match[0])[1:-1], text)


def write_private(path: str, content: bytes) -> None:
    """Write a file that only its owner can read, even if it has existed before. Raises OSError."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            try:
                os.chmod(path, 0o600)
            except PermissionError:
                sys.stderr.write(f"warning: only the owner of {path} can make it private\n")
            file.truncate()
        file.write(content)


def _lookup(row: object, column: str) -> object:
    for name in column.split("."):
        row = row.get(name, "") if isinstance(row, dict) else ""
    return row


def _format_cell(value: object) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return " ".join(value)
    return json.dumps(value)


def _shown_cell(value: object) -> str:
    return _for_terminal(_format_cell(value), sys.stdout, kept="")


def _tsv_cell(value: object, is_quiet: bool) -> str:
    """Format a cell without separators, and so that a spreadsheet does not evaluate it.

    Shell loops read the output of --quiet, so its cells are those of RabbitMQ's script.
    """
    cell = re.sub(r"[\t\n\r]", " ", _format_cell(value))
    if is_quiet:
        return str(value) if isinstance(value, bool) else cell
    is_formula = not isinstance(value, int | float) and re.match(r'[" ]*[-=+@]', cell)
    return f"'{cell}" if is_formula else cell


def _print_table(columns: Sequence[str], cells: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(columns, *cells, strict=True)]
    line = "+".join(["", *["-" * (width + 2) for width in widths], ""])
    rows = [
        "|".join(["", *[f" {cell:{width}} " for cell, width in zip(row, widths, strict=True)], ""])
        for row in [columns, *cells]
    ]
    echo("\n".join([line, rows[0], line, *rows[1:], line]))


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return the exit code."""
    try:
        options = read_options(convert_version_2(sys.argv[1:] if argv is None else argv))
        commands = Commands(options)
        name, *words = options.words or [""]
        if name not in COMMANDS:
            raise CommandError(f"expected one of the commands {', '.join(COMMANDS)}; see --help")
        command = getattr(commands, COMMANDS[name])
        try:
            signature(command).bind(*words)
        except TypeError:
            usage = " ".join(str(each) for each in signature(command).parameters)
            raise CommandError(f"usage: {name} {usage}") from None
        command(*words)
    except (CommandError, OSError, ValueError) as error:
        sys.stderr.write(_for_terminal(f"*** {error}\n", sys.stderr))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
