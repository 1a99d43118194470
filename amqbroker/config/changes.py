"""Comparison of configurations, and changes to the configuration of a running broker."""

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec import Struct

from amqbroker.config.load import load
from amqbroker.config.model import Amount, Auth, Cluster, Config, Listener, Management, Tls


def _iter_settings(section: Struct, path: str = "") -> Iterator[tuple[str, object]]:
    """Yield the dotted path and value of every setting in a section, recursively."""
    for key in section.__struct_fields__:
        value = getattr(section, key)
        if isinstance(value, Struct) and not isinstance(value, Listener | Amount):
            yield from _iter_settings(value, f"{path}{key}.")
        else:
            yield path + key, value


_CLUSTER_SETTINGS: Final = tuple(path for path, _ in _iter_settings(Cluster(), "cluster."))
# The prefixes of the cluster settings that a reload applies.
_RELOADABLE: Final = (
    "cluster.absence_timeout_s",
    "cluster.ephemeral_disk",
    "cluster.secret",
    "cluster.previous_secret",
    "cluster.rebalance_bytes_per_second",
    "cluster.tls.",
    "cluster.zookeeper.",
)
# Settings that are read only at startup.
SETTINGS_NEEDING_RESTART: Final = (
    *(path for path, _ in _iter_settings(Auth(), "auth.")),
    *(path for path in _CLUSTER_SETTINGS if not path.startswith(_RELOADABLE)),
    *(path for path, _ in _iter_settings(Management(), "management.")),
    "control.listeners",
    "data_dir",
    "definitions.file",
    "definitions.from_rabbitmq",
    "definitions.import_links",
    "definitions.skip_if_unchanged",
    "history.chart_bytes_max",
    "links.pause_at_start",
    "listeners",
    "store.journal_file_size_bytes",
    "store.settle_delay_ms",
    "store.small_writes",
    "tls.mechanisms",
    "tls_listeners",
    "tracing.endpoint",
    "tracing.messages_per_second_max",
)


def settings_needing_restart(before: Config, after: Config) -> tuple[str, ...]:
    """Return the settings that a reload from `before` to `after` cannot change."""
    old, new = before.cluster, after.cluster
    # Open peer connections cannot turn TLS on or off, and the secret may be empty only with TLS.
    if old.name != new.name or bool(old.tls.certificate) != bool(new.tls.certificate):
        return (*SETTINGS_NEEDING_RESTART, *_CLUSTER_SETTINGS)
    return SETTINGS_NEEDING_RESTART


def changed_settings(before: Config, after: Config) -> list[str]:
    """Return the sorted paths of the settings that differ, such as `limits.frame_max`."""
    old = dict(_iter_settings(before))
    return sorted(path for path, value in _iter_settings(after) if old[path] != value)


def reloaded_config(before: Config, after: Config) -> Config:
    """Return the configuration to use after a reload.

    Settings that need a restart keep their values from `before`. All others come from `after`.
    """
    result: Struct = after
    for path in settings_needing_restart(before, after):
        result = _copy_setting(result, before, path)
    assert isinstance(result, Config)
    return result


def _copy_setting(section: Struct, other: Struct, path: str) -> Struct:
    """Return a copy of `section` with the setting at `path` taken from `other`."""
    key, _, rest = path.partition(".")
    value = getattr(other, key)
    if rest:
        value = _copy_setting(getattr(section, key), value, rest)
    return msgspec.structs.replace(section, **{key: value})


def with_alarm_limit(config: Config, section: str, key: str, limit: str) -> Config:
    """Return a copy of `config` with a new `memory.high_watermark` or `disk.free_limit`.

    `limit` uses the syntax of the configuration file. Raises ConfigError if it is invalid.
    """
    parsed = load(options={section: {key: limit}})
    changed = _copy_setting(config, parsed, f"{section}.{key}")
    assert isinstance(changed, Config)
    return changed


def with_channel_max(config: Config, count: int) -> Config:
    """Return a copy of `config` with a new `limits.channel_max`, or raise ConfigError."""
    changed = _copy_setting(
        config, load(options={"limits": {"channel_max": count}}), "limits.channel_max"
    )
    assert isinstance(changed, Config)
    return changed


def with_https_client_checks(config: Config, earlier: Tls) -> Config:
    """Return a copy of `config` whose HTTPS listeners ask for client certificates as `earlier`."""
    replace = msgspec.structs.replace
    tls = replace(
        config.management.tls,
        client_certificates=earlier.client_certificates,
        ca_certificates=config.https().ca_certificates or earlier.ca_certificates,
    )
    return replace(config, management=replace(config.management, tls=tls))


def with_log_level(config: Config, level: str) -> Config:
    """Return a copy of `config` with a new log level. Raises ValueError for an unknown level."""
    try:
        log = msgspec.convert({"level": level, "format": config.log.format}, type(config.log))
    except msgspec.ValidationError as error:
        raise ValueError(str(error)) from None
    return msgspec.structs.replace(config, log=log)
