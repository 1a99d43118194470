"""Every command and request of every interface, with random arguments."""

import io
import json
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from urllib.parse import quote, urlencode

import click
from click.testing import CliRunner

from amqbroker import cli
from amqbroker.api.openapi.document import openapi_document
from amqbroker.api.routes import ROUTES
from amqbroker.cli import rabbitmqadmin
from amqbroker.cli.ctl.group import ctl
from amqbroker.cli.rabbitmq.tool import rabbitmqctl
from amqbroker.console.client import BrokerError, ControlClient
from tests.operator import plans, rules
from tests.operator.values import OMIT
from tests.support.admin.ctl import while_tail_waits
from tests.support.polling import WAIT_S

OK, REFUSED, BROKEN = "ok", "refused", "broken"
OUTPUT_OPTIONS = ("quiet", "silent", "no_table_headers", "formatter")
# The exit code of a command that has failed, as opposed to one that was refused.
EXIT_FAILED = 70
EXIT_DRIFT = 2
OPENAPI = openapi_document()
PATH_KINDS = {"queues": "queue", "exchanges": "exchange", "users": "user", "vhosts": "vhost"}


@dataclass
class Call:
    """A command that has run. `vhost` is the virtual host that it was given, if any."""

    text: str
    rule: rules.Rule
    arguments: dict
    vhost: str | None
    outcome: str
    output: object = field(repr=False)
    # The format of the output of a command-line tool.
    form: str = "json"
    forecast: plans.Forecast | None = None
    is_dry_run: bool = False


def quoted(*names):
    return "/".join(quote(name, safe="", errors="surrogateescape") for name in names)


def run_tool(world, tool, *words, stdin=b""):
    """Run a command-line tool, and return its outcome and its output."""
    if tool == "rabbitmqadmin":
        out, errors = io.StringIO(), io.StringIO()
        with redirect_stdout(out), redirect_stderr(errors):
            code = rabbitmqadmin.main(["-H", "127.0.0.1", "-P", str(world.http_port), *words])
        if code == 0:
            return OK, out.getvalue()
        return BROKEN if "*** 500" in errors.getvalue() else REFUSED, errors.getvalue()
    words = [tool, "--data-dir", world.entry.config.data_dir, *words]
    with while_tail_waits(()):
        result = CliRunner().invoke(cli.main, words, input=stdin)
    if result.exit_code == 0 or (result.exit_code == EXIT_DRIFT and "--dry-run" in words):
        return OK, result.stdout
    has_crashed = not isinstance(result.exception, SystemExit) or "without respon" in result.stderr
    # As in RabbitMQ, adding an existing user has the exit code of a failure.
    has_failed = result.exit_code == EXIT_FAILED and "already exists" not in result.stderr
    return BROKEN if has_crashed or has_failed else REFUSED, f"{result.stderr}{result.exception!r}"


def control(world, command, arguments):
    """Run a command on the control socket, and return its outcome and its result or rows."""
    rows = []
    try:
        with ControlClient(Path(world.entry.config.data_dir), WAIT_S) as client:
            answer = client.ask(command, arguments, rows.extend)
    except BrokerError as error:
        return BROKEN, error.text
    except json.JSONDecodeError:
        return BROKEN, "the broker closed the connection without a response"
    if "error" in answer:
        return BROKEN if answer["error"]["code"] == "failed" else REFUSED, answer["error"]
    if columns := answer["result"].get("columns"):
        return OK, [dict(zip(columns, row, strict=True)) for row in rows]
    return OK, answer["result"]


def request(world, method, path, body=None, user="guest"):
    """Send an HTTP request, and return its outcome and its body."""
    status, document = world.http(method, path, body, user)
    return OK if status < 400 else BROKEN if status == 500 else REFUSED, document


class Operations:
    """`all` maps a label to a rule, and to a function that makes a random call."""

    def __init__(self, world, values, folder):
        self._world, self._values, self._file = world, values, Path(folder, "file")
        self._random = values.random
        self.all = {}
        for name in world.entry.environment.commands.names():
            self._add(f"control {name}", rules.COMMANDS[name], partial(self._control, name))
        for tool, group in ("ctl", ctl), ("rabbitmqctl", rabbitmqctl):
            for name, command in group.commands.items():
                call = partial(self._command_line, tool, command)
                self._add(f"{tool} {name}", rules.COMMANDS[name], call)
        for route in ROUTES:
            looks = rules.Rule(rules.LOOKS, PATH_KINDS.get(route.parts[0], "policy"))
            method, name = route.method, route.handler.__name__
            rule = rules.GETS.get(name, looks) if method == "GET" else rules.HANDLERS[name]
            call = partial(self._request, method, route.parts)
            self._add(f"{method} {'/'.join(route.parts)}", rule, call)
        lists = {f"list {kind}": ("list_queues", "") for kind in rabbitmqadmin.LISTS}
        for words, (name, parameters) in (rules.RABBITMQADMIN | lists).items():
            call = partial(self._rabbitmqadmin, words, parameters)
            self._add(f"rabbitmqadmin {words}", rules.COMMANDS[name], call)

    def _add(self, label, rule, call):
        if rule.effect is not rules.SKIPPED:
            self.all[label] = rule, partial(call, rule)

    def _arguments(self, rule, parameters, vhost=None):
        """Choose values for (name, is required) pairs. Optional parameters are often omitted."""
        chosen = {}
        for name, is_required in sorted(parameters, key=lambda each: each[0] != "vhost"):
            value = self._values.value(name, rule.kind, chosen.get("vhost", vhost))
            share = 0.8 if name == "vhost" else 0.1 if name in ("user", "author") else 0.4
            if value is not OMIT and (is_required or self._random.random() < share):
                chosen[name] = value
        return chosen

    def _control(self, name, rule):
        specs = self._world.entry.environment.commands[name].parameters
        given = self._arguments(rule, [(key, each.is_required) for key, each in specs.items()])
        given = self._values.spoil(given)
        forecast = None
        if rule.effect is not rules.LOOKS and not given.get("dry_run"):
            plan = ("plan", {"steps": [[name, given]]})
            if name == "apply_definitions" and given.get("allow_message_loss") is True:
                plan = (name, given | {"dry_run": True})
            outcome, answer = control(self._world, *plan)
            assert outcome != BROKEN, f"{plan!a}: {answer}"
            forecast = self._forecast(outcome, answer)
        outcome, output = control(self._world, name, given)
        vhost, is_dry_run = given.get("vhost") or None, given.get("dry_run") is True
        text = f"{name} {given!r}"
        return Call(text, rule, given, vhost, outcome, output, "json", forecast, is_dry_run)

    def _forecast(self, outcome, answer):
        assert outcome != BROKEN, answer
        return plans.forecast(self._world, outcome == REFUSED, answer)

    def _command_line(self, tool, command, rule):
        known = [
            each
            for each in command.params
            if each.expose_value and each.name not in OUTPUT_OPTIONS and "-p" not in each.opts
        ]
        # Each command gets a virtual host, which it must obey or refuse.
        takes_vhost = any("-p" in each.opts and each.expose_value for each in command.params)
        has_vhost = self._random.random() < (0.7 if takes_vhost and tool == "ctl" else 0.4)
        vhost = self._values.name("vhost") if has_vhost else None
        wanted = [(each.name, isinstance(each, click.Argument)) for each in known]
        given = self._arguments(rule, [each for each in wanted if each[0] != "file"], vhost)
        stdin = b""
        if command.name in ("import_definitions", "apply_definitions"):
            stdin = json.dumps(self._values.document(vhost)).encode()
        if command.name == "import_messages":
            # A refusal after the first line would keep the earlier ones, and say so.
            stdin = b'{"payload": "imported"}'
        if command.name.endswith("_definitions"):
            given["file"] = "-"
        form = self._random.choice(("json", "table", "csv", "tsv")[: 4 if tool == "ctl" else 3])
        options = ["--formatter", form, *(["-p", vhost] if has_vhost else [])]
        # A command must obey or refuse this option too.
        is_dry_run = given.get("dry_run", self._random.random() < 0.15)
        options += ["--dry-run"] if is_dry_run else []
        positional = []
        for each in known:
            if each.name in given:
                words = _words(each, given[each.name])
                (positional if isinstance(each, click.Argument) else options).extend(words)
        words = [command.name, *options, "--", *positional]
        outcome, output = run_tool(self._world, tool, *words, stdin=stdin)
        text = f"{tool} {words!r} {stdin!r}"
        return Call(text, rule, given, vhost, outcome, output, form, None, is_dry_run)

    def _request(self, method, parts, rule):
        names = [part[1:-1] for part in parts if part[0] == "{"]
        special = {"properties": "int", "node": "rabbit@localhost"}
        given = self._arguments(rule, [(name, True) for name in names if name not in special])
        path = quoted(*(str((special | given)[x[1:-1]]) if x[0] == "{" else x for x in parts))
        body, vhost = None, given.get("vhost")
        if parts[0] == "definitions" and method == "POST":
            body = self._values.document(vhost)
        elif parts[-1] == "arguments":
            body = self._values.value("arguments", rule.kind, vhost)
        elif method in ("PUT", "POST"):
            body = self._values.spoil(self._arguments(rule, _fields(method, parts), vhost))
            given = body | given
        elif method == "DELETE" and parts[0] == "queues" and self._random.random() < 0.6:
            key = self._random.choice(("if-empty", "if-empty", "if_empty"))
            if len(parts) == 3:
                path += "?" + urlencode({key: self._random.choice(("true", "true", "True", "1"))})
                given["if_empty"] = True
        forecast = None
        if method != "GET":
            planned = {"requests": [{"method": method, "path": path, "body": body}]}
            forecast = self._forecast(*request(self._world, "POST", "plan", planned))
        outcome, output = request(self._world, method, path, body)
        text, is_dry_run = f"{method} {path} {body!r}", given.get("dry_run") is True
        return Call(text, rule, given, vhost, outcome, output, "json", forecast, is_dry_run)

    def _rabbitmqadmin(self, command, parameters, rule):
        wanted = [(each.rstrip("?"), "?" not in each) for each in parameters.split()]
        vhost = self._values.name("vhost")
        given = self._arguments(rule, [x for x in wanted if x[0] != "payload_file"], vhost)
        if command.endswith("vhost_limit"):
            given |= {"name": "max-queues"} | ({"value": 50} if given else {})
        if command == "get" and given["ackmode"] != "manual" and self._random.random() < 0.3:
            given["payload_file"] = self._random.choice((str(self._file), f"{self._file}/absent"))
        words = [f"{key}={_text(value, key in rabbitmqadmin.JSON)}" for key, value in given.items()]
        words = ["-f", "raw_json", "-V", vhost, *command.split(), *words]
        outcome, output = run_tool(self._world, "rabbitmqadmin", *words)
        form = "json"
        if outcome == OK and output.startswith("Written"):
            form, output = "file", Path(given["payload_file"]).read_bytes()
        # A configuration file supplies this option to all commands, so none can refuse it.
        is_global = command.split()[-1].rstrip("s") in ("user", "vhost", "node", "overview")
        scope = None if is_global else vhost
        return Call(f"rabbitmqadmin {words!r}", rule, given, scope, outcome, output, form)


def _text(value, is_json=False):
    if isinstance(value, list):
        return ",".join(map(str, value))
    return value if isinstance(value, str) and not is_json else json.dumps(value)


def _words(parameter, value):
    """Return the command-line words that give a parameter this value."""
    if parameter.name == "where":
        value = "group=g" if "header_texts" in value else "text"
    elif parameter.name in ("properties", "arguments"):
        value = [f"{key}={_text(each)}" for key, each in value.items()]
    is_many = parameter.multiple or parameter.nargs != 1
    texts = value if is_many else [_text(value)]
    if isinstance(parameter, click.Argument):
        return texts
    if parameter.is_flag:
        return [parameter.opts[-1]] if value else []
    return [word for text in texts for word in (parameter.opts[-1], text)]


def _fields(method, parts):
    """Return the fields that the OpenAPI document lists for a request's body."""
    shape = [part[0] == "{" or part for part in parts]
    (operation,) = [
        operations[method.lower()]
        for path, operations in OPENAPI["paths"].items()
        if [part[0] == "{" or part for part in path.split("/")[1:]] == shape
    ]
    if "requestBody" not in operation:
        return []
    schema = operation["requestBody"]["content"]["application/json"]["schema"]
    if "$ref" in schema:
        schema = OPENAPI["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    return [(name, name in schema.get("required", ())) for name in schema["properties"]]
