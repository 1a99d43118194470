"""Compares two configurations, and finds the settings that a running broker can take over."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import Struct

from amqbroker.config.load import load
from amqbroker.config.model import Amount, Cluster, Config, Listener, Management


def _settings(section: Struct, path: str = "") -> Iterator[tuple[str, object]]:
    """Every setting in a section, with its path."""
    for key in section.__struct_fields__:
        value = getattr(section, key)
        if isinstance(value, Struct) and not isinstance(value, Listener | Amount):
            yield from _settings(value, f"{path}{key}.")
        else:
            yield path + key, value


# What is made or opened once, at the start.
NEEDS_RESTART: Final = (
    *(path for path, _ in _settings(Cluster(), "cluster.")),
    *(path for path, _ in _settings(Management(), "management.")),
    "data_dir",
    "definitions.file",
    "listeners",
    "store.journal_file_size_bytes",
    "store.settle_delay_ms",
    "store.small_writes",
    "tls.mechanisms",
    "tls_listeners",
)


def changed_settings(before: Config, after: Config) -> list[str]:
    """The paths of all settings that differ, in order: `limits.frame_max`, `users`."""
    old = dict(_settings(before))
    return sorted(path for path, value in _settings(after) if old[path] != value)


def taken_over(before: Config, after: Config) -> Config:
    """The new configuration, but with what needs a restart as it was."""
    taken: Struct = after
    for path in NEEDS_RESTART:
        taken = _with(taken, before, path)
    assert isinstance(taken, Config)
    return taken


def _with(section: Struct, other: Struct, path: str) -> Struct:
    """The section with one setting of another."""
    key, _, rest = path.partition(".")
    value = getattr(other, key)
    if rest:
        value = _with(getattr(section, key), value, rest)
    return msgspec.structs.replace(section, **{key: value})


def with_alarm_limit(config: Config, section: str, key: str, limit: str) -> Config:
    """The same, with another `memory.high_watermark` or `disk.free_limit`, as a file would have it.
    Raises ConfigError."""
    given = load(options={section: {key: limit}})
    changed = _with(config, given, f"{section}.{key}")
    assert isinstance(changed, Config)
    return changed


def with_channel_max(config: Config, count: int) -> Config:
    """The same, with another `limits.channel_max`. Raises ConfigError."""
    changed = _with(config, load(options={"limits": {"channel_max": count}}), "limits.channel_max")
    assert isinstance(changed, Config)
    return changed


def with_data_dir(config: Config, data_dir: str) -> Config:
    """The same, on another data folder."""
    return msgspec.structs.replace(config, data_dir=data_dir)


def with_log_level(config: Config, level: str) -> Config:
    """The same, with another level of the log. ValueError if there is none of this name."""
    try:
        log = msgspec.convert({"level": level, "format": config.log.format}, type(config.log))
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
    return msgspec.structs.replace(config, log=log)
