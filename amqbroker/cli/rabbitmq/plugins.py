"""The commands of `rabbitmq-plugins`.

The supported plugins are built in. The names that were explicitly enabled are recorded in the data
directory, so that configuration management tools see their changes persist. The broker obeys that
record only for the event exchange; other features are always active, or depend on settings.
Any other plugin is reported as not found. In the image that replaces RabbitMQ's, the record is
RabbitMQ's own file, which the next start obeys.
"""

import os
import re
from pathlib import Path
from typing import Any, Final

import click

from amqbroker import __version__, presence
from amqbroker.cli.rabbitmq.command import Call, Command, ToolError, arguments
from amqbroker.cli.rabbitmq.output import Document
from amqbroker.console.client import (
    EXIT_DATA,
    EXIT_SOFTWARE,
    EXIT_UNAVAILABLE,
    BrokerError,
    data_dir,
    request,
)
from amqbroker.console.output import print_warnings
from amqbroker.deployment.image.container import Container
from amqbroker.management.plugins import EVENT_PLUGIN, PLUGINS, UNLISTED_PLUGINS, plugin_names
from amqbroker.small_files import read_small_file
from amqbroker.store.disk import PLUGINS_FILE_NAME
from amqbroker.text.decoding import decode_text

# The image accepts these, because no client depends on them.
DISPENSABLE_PLUGINS: Final = ("rabbitmq_top", "rabbitmq_tracing")


def _plugins_file() -> Path:
    container = Container(Path("/"), dict(os.environ))
    return container.plugins_file if container.replaces_rabbitmq else data_dir() / PLUGINS_FILE_NAME


def enabled_plugins() -> tuple[list[str], Path]:
    """Return the explicitly enabled plugins and the file that records them."""
    file = _plugins_file()
    try:
        return plugin_names(decode_text(read_small_file(file))), file
    except OSError:
        return [], file
    except ValueError as error:
        raise ToolError(EXIT_DATA, f"{file}: {error}") from None


def _save_enabled_plugins(names: list[str]) -> None:
    """Record the enabled plugins, unless the data directory does not exist yet."""
    file = _plugins_file()
    try:
        if presence.is_dir(file.parent):
            file.write_text(f"[{','.join(names)}].\n", encoding="utf-8")
        elif EVENT_PLUGIN in names:
            advice = "run this again after the first start, or set auth.event_readers"
            print_warnings([f"{EVENT_PLUGIN} stays off, as {file.parent} does not exist: {advice}"])
    except OSError as error:
        text = f"{file}: cannot be written: {error.strerror}"
        raise ToolError(EXIT_SOFTWARE, text) from None


def _tell_broker(names: list[str]) -> None:
    """Apply the plugins to a running broker, and warn about those that need a setting."""
    try:
        missing: Any = request("set_plugins", names=names)["missing_settings"]
    except BrokerError as error:
        if error.code != "unavailable":
            print_warnings([f"the change applies at the broker's next start: {error.text}"])
        return
    for name in names:
        if name in missing:
            print_warnings([f"{name} stays off until the broker starts with {missing[name]} set"])


def _require_known(plugins: tuple[str, ...]) -> list[str]:
    is_image = Container(Path("/"), {}).replaces_rabbitmq
    known = PLUGINS + UNLISTED_PLUGINS + DISPENSABLE_PLUGINS if is_image else PLUGINS
    unknown = [name for name in plugins if name not in known]
    if unknown:
        names = ", ".join(f":{name}" for name in unknown)
        text = f"{{:plugins_not_found, [{names}]}}"
        if is_image:
            text += "\namqbroker lacks these plugins: omit them, or keep RabbitMQ if you use them"
        raise ToolError(EXIT_SOFTWARE, text)
    return list(plugins)


def _enable(call: Call, plugins: tuple[str, ...], every: bool, **_ignored: bool) -> Document:
    return _update_enabled_plugins(
        call, [*enabled_plugins()[0], *(PLUGINS if every else _require_known(plugins))]
    )


def _disable(call: Call, plugins: tuple[str, ...], every: bool, **_ignored: bool) -> Document:
    kept = [name for name in enabled_plugins()[0] if not every and name not in plugins]
    return _update_enabled_plugins(call, kept)


def _set_plugins(call: Call, plugins: tuple[str, ...], **_ignored: bool) -> Document:
    return _update_enabled_plugins(call, _require_known(plugins))


def _update_enabled_plugins(call: Call, wanted: list[str]) -> Document:
    """Record the new set of enabled plugins and describe the change."""
    before, after = enabled_plugins()[0], sorted(set(wanted))
    started = [name for name in after if name not in before]
    stopped = [name for name in before if name not in after]
    if started or stopped:
        _save_enabled_plugins(after)
    _tell_broker(after)
    lines = ["All plugins have been disabled."]
    if after:
        lines = ["The following plugins have been configured:", *_indent_lines(after)]
    lines.append(f"Applying plugin configuration to {call.node}...")
    for names, verb, done in ((started, "enabled", "started"), (stopped, "disabled", "stopped")):
        if names:
            lines += [f"The following plugins have been {verb}:", *_indent_lines(names)]
            lines += ["", f"{done} {len(names)} plugins."]
    if not started and not stopped:
        lines.append("Plugin configuration unchanged.")
    value = {"enabled": started, "disabled": stopped, "set": after}
    return Document("\n".join(lines), value)


def _indent_lines(names: list[str]) -> list[str]:
    return [f"  {name}" for name in names]


def _active_plugins(marked: list[str]) -> list[str]:
    """Return the plugins that count as enabled. A tool must not skip enabling the events."""
    return [name for name in PLUGINS if name != EVENT_PLUGIN or name in marked]


def _list_plugins(
    call: Call, pattern: str, enabled: bool, explicit: bool, minimal: bool, verbose: bool
) -> Document:
    marked = enabled_plugins()[0]
    try:
        matching = [name for name in PLUGINS if re.search(pattern, name)]
    except re.error as error:
        raise click.UsageError(f"{pattern!r} is not a valid regular expression: {error}") from None
    active = _active_plugins(marked)
    listed = marked if explicit else active if enabled else PLUGINS
    names = [name for name in matching if name in listed]
    if minimal:
        return Document("\n".join(names) or None, {"format": "minimal", "plugins": names})
    lines = [
        " Configured: E = explicitly enabled; e = implicitly enabled",
        f" | Status: * = running on {call.node}",
        " |/",
    ]
    width = max(map(len, names), default=0)
    flags = dict.fromkeys(active, "e*") | dict.fromkeys(marked, "E*")
    lines += [f"[{flags.get(name, '  ')}] {name:<{width}} {__version__}" for name in names]
    states = dict.fromkeys(active, "implicit") | dict.fromkeys(marked, "enabled")
    value = [
        {
            "enabled": states.get(name, "not_enabled"),
            "name": name,
            "running": name in active,
            "version": __version__,
        }
        for name in names
    ]
    return Document("\n".join(lines), {"format": "normal", "plugins": value})


def _is_enabled(call: Call, plugins: tuple[str, ...], offline: bool) -> str:
    active = _active_plugins(enabled_plugins()[0])
    missing = [name for name in plugins if name not in active]
    if missing:
        verb = "is" if len(missing) == 1 else "are"
        raise ToolError(
            EXIT_UNAVAILABLE,
            f"Plugin {', '.join(missing)} {verb} not enabled on node {call.node}. "
            f"Enabled plugins and dependencies: {', '.join(active)}",
        )
    return "\n".join(f"Plugin {name} is enabled on node {call.node}" for name in plugins)


def _directories(_call: Call, **_ignored: bool) -> str:
    return f"Enabled plugins file: {enabled_plugins()[1]}"


MODE_OPTIONS: Final = (
    click.Option(["--online"], is_flag=True, help="Ignored."),
    click.Option(["--offline"], is_flag=True, help="Ignored."),
)
ALL_OPTION: Final = click.Option(["--all", "every"], is_flag=True, help="Apply to all plugins.")

PLUGIN_COMMANDS: Final = (
    Command(
        "list",
        "List the built-in plugins.",
        'Listing plugins with pattern "{pattern}" ...',
        _list_plugins,
        click.Argument(["pattern"], default=".*"),
        click.Option(["-e", "--enabled"], is_flag=True, help="List only enabled plugins."),
        click.Option(
            ["-E", "--explicit"], is_flag=True, help="List only explicitly enabled plugins."
        ),
        click.Option(["-m", "--minimal"], is_flag=True, help="Print only the names."),
        click.Option(["-v", "--verbose"], is_flag=True, help="Ignored."),
    ),
    Command(
        "enable",
        "Enable plugins.",
        "Enabling plugins on node {node}:\n{plugins}",
        _enable,
        *arguments("[plugins...]"),
        ALL_OPTION,
        *MODE_OPTIONS,
    ),
    Command(
        "disable",
        "Disable plugins. Built-in features stay active, but events need an administrator again.",
        "Disabling plugins on node {node}:\n{plugins}",
        _disable,
        *arguments("[plugins...]"),
        ALL_OPTION,
        *MODE_OPTIONS,
    ),
    Command(
        "set",
        "Enable these plugins and disable all others.",
        "Enabling plugins on node {node}:\n{plugins}",
        _set_plugins,
        *arguments("[plugins...]"),
        *MODE_OPTIONS,
    ),
    Command(
        "is_enabled",
        "Check that plugins are enabled.",
        "Asking node {node} if plugin {plugins} is enabled...",
        _is_enabled,
        *arguments("plugins..."),
        MODE_OPTIONS[1],
    ),
    Command(
        "directories",
        "Show the path of the enabled plugins file.",
        "Listing plugin directories used by node {node}",
        _directories,
        *MODE_OPTIONS,
    ),
)
