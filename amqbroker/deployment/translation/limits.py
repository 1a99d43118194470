"""Translates the limits on clients, the resource alarms and the log."""

import re
from typing import Final, get_args

from amqbroker.config.load import AMOUNT_BYTES_MIN
from amqbroker.config.model import (
    FRAME_SIZE_BYTES_MAX,
    FRAME_SIZE_BYTES_MIN,
    MESSAGE_SIZE_BYTES_CAP,
    QueueTypeName,
)
from amqbroker.deployment.translation.state import INTEGER_MAX, Entry, Translation, Verdict

CONSUMER_TIMEOUT_MS_DEFAULT: Final = 1_800_000

_TIMEOUT_ACTIONS: Final = {"notify_consumer": "cancel", "close_channel": "close"}
_LOG_LEVELS: Final = {
    "debug": "debug",
    "info": "info",
    "notice": "info",
    "warning": "warning",
    **dict.fromkeys(("error", "critical", "alert", "emergency", "none"), "error"),
}


def translate_limits(translation: Translation) -> None:
    """Translate the limits on connections, messages and consumers."""
    for key, path, low, high in (
        ("heartbeat", "limits.heartbeat_s", 0, 65_535),
        ("channel_max", "limits.channel_max", 0, 65_535),
        ("max_message_size", "limits.message_size_bytes_max", 1, MESSAGE_SIZE_BYTES_CAP),
    ):
        if entry := translation.get(key):
            translation.set(path, translation.integer(entry, low, low, high), entry)
    if (entry := translation.get("rabbit.default_consumer_prefetch")) and entry.value:
        translation.set("limits.default_prefetch", translation.integer(entry, 0, 0, 65_535), entry)
    if entry := translation.get("frame_max"):
        # Unlike the sizes of the alarms, this one has binary units.
        size = translation.size(entry._replace(value=re.sub("(?i)(?<=[kmg])b$", "iB", entry.value)))
        size = min(max(size or FRAME_SIZE_BYTES_MAX, FRAME_SIZE_BYTES_MIN), FRAME_SIZE_BYTES_MAX)
        translation.set("limits.frame_max", size, entry)
    for key, path, high in (
        ("handshake_timeout", "limits.handshake_timeout_s", 3600),
        ("tcp_listen_options.send_timeout", "limits.send_timeout_s", 86_400),
    ):
        if entry := translation.get(key):
            milliseconds = _limit(translation, entry) or INTEGER_MAX
            translation.set(path, min(-(-milliseconds // 1000), high), entry)
    if entries := translation.find("connection_max ranch_connection_max"):
        limits = filter(None, (_limit(translation, entry) for entry in entries))
        translation.set("limits.connections_max", min(limits, default=0), *entries)
    if timeout := translation.get("consumer_timeout"):
        translation.set("limits.consumer_timeout_ms", _limit(translation, timeout), timeout)
    else:
        translation.set("limits.quorum_consumer_timeout_ms", CONSUMER_TIMEOUT_MS_DEFAULT)
    response = translation.get("consumer_timeout_response")
    action = _TIMEOUT_ACTIONS[translation.choice(response, _TIMEOUT_ACTIONS, "close_channel")]
    translation.set("limits.consumer_timeout_action", action, response)
    if entry := translation.get("default_queue_type"):
        name = entry._replace(value=re.sub(r"^rabbit_(\w+)_queue$", r"\1", entry.value))
        kind = translation.choice(name, get_args(QueueTypeName.__value__), "classic")
        translation.set("default_queue_type", kind, entry)
    translation.copy("server_properties.cluster_name", translation.get("cluster_name"))


def _limit(translation: Translation, entry: Entry) -> int:
    """Return a positive limit, or 0 if there is none or it is too high to matter."""
    if entry.value in ("infinity", "undefined", "false"):
        return 0
    value = translation.integer(entry, 0, 1, 1 << 64)
    return value if value <= INTEGER_MAX else 0


def translate_alarms(translation: Translation) -> None:
    """Translate the memory and disk alarms. An absolute limit overrides a relative one."""
    total = translation.get("total_memory_available_override_value")
    for key, path, share_max in (
        ("vm_memory_high_watermark", "memory.high_watermark", 1),
        ("disk_free_limit", "disk.free_limit", 100),
    ):
        absolute, relative = translation.get(f"{key}.absolute"), translation.get(f"{key}.relative")
        if absolute:
            translation.report(Verdict.NO_EFFECT, f"overridden by {absolute.where}", relative)
            size = translation.size(absolute)
            text = _bytes(size) if absolute.value.isdigit() else absolute.value
            translation.set(path, text, absolute)
        elif relative or (total and key == "vm_memory_high_watermark"):
            share = _share(translation, relative, share_max) if relative else 0.4
            value = _bytes(int(share * translation.size(total))) if total else share
            translation.set(path, value, relative, total)
    unused = translation.unhandled("total_memory_available_override_value")
    translation.report(Verdict.NO_EFFECT, "no limit is relative to the memory", *unused)


def _bytes(size: int) -> int | str:
    """Return a size with a unit if the loader would otherwise take it for a mistake."""
    return f"{size}B" if size < AMOUNT_BYTES_MIN else size


def _share(translation: Translation, entry: Entry, share_max: int) -> float:
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", entry.value) and float(entry.value) <= share_max:
        return float(entry.value)
    translation.reject(entry, f"a number from 0.0 to {share_max}.0")
    return 0.0


def translate_log(translation: Translation) -> None:
    """Translate the level and the format of the console's log, or else those of the file."""
    # A container's log is its console, whatever the file gets.
    outputs = ("default",) if translation.replaces_rabbitmq else ("default", "file")
    for output in (*outputs, "console"):
        if entry := translation.get(f"log.{output}.level"):
            level = _LOG_LEVELS[translation.choice(entry, _LOG_LEVELS, "info")]
            _replace_log_setting(translation, "log.level", level, entry)
        if entry := translation.get(f"log.{output}.formatter"):
            is_json = translation.choice(entry, ("plaintext", "json"), "plaintext") == "json"
            _replace_log_setting(translation, "log.format", "json" if is_json else "text", entry)
    for entry in translation.find("log.(file|dir|syslog|journald|exchange)"):
        verdict = Verdict.NO_EFFECT if entry.value == "false" else Verdict.UNSUPPORTED
        translation.report(verdict, "the log goes only to the console", entry)


def _replace_log_setting(translation: Translation, path: str, value: str, entry: Entry) -> None:
    if earlier := translation.settings.get(path):
        translation.report(Verdict.NO_EFFECT, f"overridden by {entry.where}", *earlier.sources)
    translation.set(path, value, entry)
