"""What the manual and its reference show, one line per command, option, setting or field.

Removing or changing a line can break users' scripts, files or code; adding one cannot.
`python -m tests.promises.surface` adds a release's new lines to surface.txt. A line that no
longer holds is edited or removed there, in the commit that changes the product.
"""

import inspect
import json
import re
import tomllib
from annotationlib import Format
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from urllib.request import urlopen

import click

import amqbroker
from amqbroker import cli, pytest_plugin, testing
from amqbroker.api.routes import ROUTES
from amqbroker.config import Config, ConfigError, load
from amqbroker.console.client import ControlClient
from tests.promises.data import record_lines
from tests.support.admin.api import Api
from tests.support.admin.ctl import invoke
from tests.support.polling import WAIT_S

PROJECT = Path(__file__).parents[2] / "pyproject.toml"
NOT_SO = "?!"
# HTTP API paths whose response fields are recorded.
SHOWN = (
    *("overview", "nodes", "connections", "channels", "consumers", "exchanges", "queues"),
    *("bindings", "vhosts", "users", "permissions", "policies", "parameters", "global-parameters"),
    *("topic-permissions", "operator-policies", "whoami", "definitions", "extensions"),
    *("feature-flags", "queues/%2F/q", "exchanges/%2F/e", "vhosts/%2F"),
)
# Settings whose errors do not list their valid values: free-form, or with several syntaxes.
ANY_TEXT = ("listeners", "tls_listeners", "users", "vhosts", "data_dir")


def surface() -> list[str]:
    """Return all lines of the public interface, sorted."""
    lines = {*package(), *commands(cli.main, "amqbroker"), *names()}
    with testing.broker() as running:
        lines.update(settings(running), fields(running), asked(running))
        lines.update(
            f"import amqbroker.testing.Broker.{name}" for name in vars(running) if name[0] != "_"
        )
    places = {"listeners": ["127.0.0.1:0"], "metrics_listeners": ["127.0.0.1:0"]}
    with testing.broker(management=places) as running:
        lines.update(http(Api(running)))
    return sorted(lines)


def package() -> Iterator[str]:
    """Yield the lines for the package metadata."""
    project = tomllib.loads(PROJECT.read_text())["project"]
    yield f"package python {project['requires-python']}"
    for extra in project["optional-dependencies"]:
        yield f"package extra {extra}"
    for group, points in {"console_scripts": project["scripts"], **project["entry-points"]}.items():
        for name, value in points.items():
            yield f"package {group} {name} {value}"
            module, _, thing = value.partition(":")
            assert hasattr(import_module(module), thing or "__name__"), value


def names() -> Iterator[str]:
    """Yield the documented Python names and the names that the pytest plugin provides."""
    yield f"import amqbroker.__version__ {type(amqbroker.__version__).__name__}"
    for name in ("broker", "Broker", "cluster"):
        yield f"import amqbroker.testing.{name}{signature_of(getattr(testing, name))}"
    for owner in (testing.Broker, testing.Cluster):
        for name, thing in inspect.getmembers(owner):
            if name.startswith("_"):
                continue
            shown = [""] if isinstance(thing, property) else signatures(signature_of(thing))
            yield from (f"import amqbroker.testing.{owner.__name__}.{name}{each}" for each in shown)
    assert pytest_plugin.amqp_broker
    yield "pytest fixtures amqp_broker"
    markers: list[str] = []
    configured = SimpleNamespace(addinivalue_line=lambda _name, line: markers.append(line))
    pytest_plugin.pytest_configure(configured)
    yield from (f"pytest markers @pytest.mark.{marker}" for marker in markers)


def signature_of(function) -> inspect.Signature:
    return inspect.signature(function, annotation_format=Format.STRING)


def signatures(signature: inspect.Signature) -> list[inspect.Signature]:
    """Return a signature with and without its optional keyword-only parameters.

    Adding such a parameter breaks no caller.
    """
    parameters = signature.parameters.values()
    kept = [p for p in parameters if p.kind != p.KEYWORD_ONLY or p.default is p.empty]
    return list(dict.fromkeys([signature, signature.replace(parameters=kept)]))


def commands(command: click.Command, path: str) -> Iterator[str]:
    """Yield a command and its subcommands, with the types and defaults of their parameters."""
    yield f"command {path}"
    context = click.Context(command, info_name=path, **command.context_settings)
    place = 0
    for parameter in command.params:
        if isinstance(parameter, click.Argument):
            place += 1
            facts = "required" if parameter.required else "optional"
            many = " many" if parameter.nargs != 1 else ""
            yield f"argument {path} {place} {parameter.name} {facts}{many}"
        elif isinstance(parameter, click.Option) and not parameter.hidden:
            takes = "flag" if parameter.is_flag else parameter.type.name
            if isinstance(parameter.type, click.Choice):
                takes = "|".join(map(str, parameter.type.choices))
            takes += " many" if parameter.multiple else ""
            default = parameter.get_default(context, call=False)
            if default not in (None, False, (), "") and "Sentinel" not in repr(default):
                takes += f" default={default!r}"
            for name in (*parameter.opts, *parameter.secondary_opts):
                yield f"option {path} {name} {takes}"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            found = command.get_command(context, name)
            if found is not None and not found.hidden:
                yield from commands(found, f"{path} {name}")


def settings(running: testing.Broker) -> Iterator[str]:
    """Yield the configuration keys with their defaults, valid values and environment variables."""
    wrong: dict[str, object] = {}
    tree = json.loads(invoke(running, "environment", "--json").stdout)
    # Replace the values that are specific to this test broker.
    tree |= {"data_dir": "", "listeners": [str(listener) for listener in load().listeners]}
    tree["limits"]["handshake_timeout_s"] = load().limits.handshake_timeout_s
    for path, default in leaves(tree):
        yield f"config {path} default {json.dumps(default)}"
        variable = "AMQBROKER_" + path.replace(".", "_").upper()
        if is_read(variable):
            yield f"environment {variable}"
        section, _, key = path.partition(".")
        value = 1 if default == {} else NOT_SO
        if key:
            wrong.setdefault(section, {})[key] = value
        elif path not in ANY_TEXT:
            wrong[path] = value
    for name, expected in re.findall(r"^\S+: (\S+): expected (.*), got ", mistakes(wrong), re.M):
        yield f"config {name} takes {expected}"
    unknown = {"zzz": 1}
    user = {"name": "a", "password": "b", "permissions": {"/": unknown}, **unknown}
    user["topic_permissions"] = {"/": {"e": unknown}}
    probe = {"vhosts": [{"name": "/", **unknown}], "users": [user], **unknown}
    probe["listeners"] = [{"address": "a:1", **unknown}]
    keys = re.compile(r"^\S+: (?:(\S+): )?unknown key 'zzz'; valid keys: (.*)", re.M)
    for name, known in keys.findall(mistakes(probe)):
        for key in known.split(", "):
            yield f"config key {name or '(top)'} {key}"


def leaves(value: object, path: str = "") -> Iterator[tuple[str, object]]:
    """Yield the dotted path and value of every leaf. An empty mapping counts as a leaf."""
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from leaves(item, f"{path}.{key}" if path else key)
    else:
        yield path, value


def mistakes(tree: dict[str, object]) -> str:
    """Return the error messages for a configuration file with this content."""
    try:
        load(json.dumps(tree), "file")
    except ConfigError as error:
        return str(error)
    raise AssertionError(tree)


def is_read(variable: str) -> bool:
    """Return whether the broker reads this environment variable."""
    try:
        return load(environ={variable: NOT_SO}) != Config()
    except ConfigError as error:
        return "unknown variable" not in str(error)


def fields(running: testing.Broker) -> Iterator[str]:
    """Yield the fields of the status and of exported definitions."""
    invoke(running, "add_user", "seen", "seen")
    invoke(running, "set_permissions", "seen", ".*", ".*", ".*")
    for name, command in {
        "status": ("status", "--json"),
        "definitions": ("export_definitions",),
    }.items():
        for path in paths(json.loads(invoke(running, *command).stdout)):
            yield f"{name} {path}"


def paths(value: object, path: str = "") -> Iterator[str]:
    """Yield the paths of the fields in a JSON value, without list indexes."""
    if isinstance(value, dict) and value:
        for key, item in value.items():
            yield from paths(item, f"{path}.{key}" if path else key)
    elif isinstance(value, list) and value and isinstance(value[0], dict):
        for item in value:
            yield from paths(item, f"{path}[]")
    else:
        yield path


def asked(running: testing.Broker) -> Iterator[str]:
    """Yield the columns of list commands."""
    with ControlClient(Path(running.config.data_dir), WAIT_S) as client:
        for name in client.ask("ping", {})["result"]["commands"]:
            if not name.startswith("list_"):
                continue
            usual = client.ask(name, {}).get("result")
            if isinstance(usual, dict):
                yield f"columns {name} usual {','.join(usual['columns'])}"
            refusal = str(client.ask(name, {"columns": ["zzz"]}).get("error"))
            columns = refusal.partition("valid columns: ")[2]
            for column in re.findall(r"[\w-]+", columns):
                yield f"column {name} {column}"


def http(api: Api) -> Iterator[str]:
    """Yield the HTTP API's paths, its response fields with a client connected, and the metrics."""
    for route in ROUTES:
        yield f"http {route.method} /api/{'/'.join(route.parts)} {route.tag}"
    with api.connect() as connection:
        channel = connection.channel()
        channel.queue_declare("q", durable=True)
        channel.exchange_declare("e", "topic", durable=True)
        channel.queue_bind("q", "e", "#")
        channel.basic_publish("e", "k", b"x")
        channel.basic_get("q")
        channel.basic_consume("q", lambda *_: None)
        api.put("policies/%2F/p", {"pattern": ".*", "definition": {"max-length": 9}})
        for path in SHOWN:
            yield from (f"http {path} {field}" for field in paths(api.get(path)))
        ports = {each["protocol"]: each["port"] for each in api.get("overview")["listeners"]}
        for path in ("metrics", "metrics/per-object"):
            with urlopen(
                f"http://127.0.0.1:{ports['http/prometheus']}/{path}", timeout=WAIT_S
            ) as answer:
                yield from (f"metric {path} {name}" for name in metrics(answer.read().decode()))


def metrics(text: str) -> Iterator[str]:
    """Yield the name and labels of each metric in a Prometheus response."""
    for line in text.splitlines():
        found = re.match(r"([a-z_:0-9]+)(?:\{(.*)\})? ", line)
        if found and not line.startswith("#"):
            labels = sorted(set(re.findall(r"(\w+)=", found[2] or "")))
            yield f"{found[1]} {','.join(labels)}".rstrip()


if __name__ == "__main__":
    record_lines("surface.txt", surface())
