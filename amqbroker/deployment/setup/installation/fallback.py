"""The settings to which a node returns if it does not become ready with a bundle's.

They stay on disk until the broker uses all new settings, so they outlast an interruption and a
postponed restart. A return is the installation of the new bundle with the old settings. It
therefore keeps the operator's edits, and undoes no revocation or renewal.
"""

from pathlib import Path
from typing import Final, final

import msgspec

from amqbroker.config.yaml_edits import Key, Settings, differences, read_settings, with_settings
from amqbroker.deployment.setup.files import read_if_present, write_file
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.node_files import BROKER_CONFIG, CONTROL_PAIR, FILES
from amqbroker.deployment.setup.installation.changes import Changes

_FILE: Final = ".fallback.json"


class _Saved(msgspec.Struct):
    bundle: Bundle
    # The id of the broker's process that used these settings.
    process: str = ""
    # Whether the node had an alarm before the change. None while no change is in progress.
    had_alarm: bool | None = None


def is_among(key: Key, names: tuple[str, ...]) -> bool:
    """Return whether a key is one of these settings or sections, or a part of one."""
    return f"{'.'.join(key)}.".startswith(tuple(f"{name}." for name in names))


@final
class Fallback:
    def __init__(self, changes: Changes, process: str, *, is_ready: bool, has_alarm: bool) -> None:
        self._changes, self._path = changes, changes.layout.config / _FILE
        self._old = new = changes.bundle
        self._process, self.had_alarm = process, has_alarm
        # The data does not return from new keys, another directory, or a cluster.
        is_final = any(is_among(key, ("data_dir", "cluster.name")) for key in changes.settings)
        if changes.record and not (is_final or changes.has_new_keys or changes.lacks_config):
            text = read_if_present(self._path)
            saved = msgspec.json.decode(text, type=_Saved) if text else None
            # A broker that has been restarted since, and works, has proved its files.
            if saved is None or (saved.process != process and is_ready and not has_alarm):
                saved = _Saved(changes.record.bundle)
            self._old = _with(saved.bundle, changes.replaced_edits, {})
            self.had_alarm = has_alarm if saved.had_alarm is None else saved.had_alarm
        # The old value of each setting that differs.
        self.settings = differences(
            *(read_settings(x.files[BROKER_CONFIG]) for x in (new, self._old))
        )
        self._files = {
            name: text
            for name, text in self._old.files.items()
            if name.startswith(f"{FILES}/") and new.files.get(name) != text
        }

    def is_needed(self) -> bool:
        return bool(self.settings or self._files)

    def save(self) -> None:
        self._store(_Saved(self._old, self._process, self.had_alarm) if self.is_needed() else None)

    def keep_only(self, postponed: tuple[str, ...] = ()) -> None:
        """Forget the old settings, except those that the broker uses until its next restart."""
        kept = {key: value for key, value in self.settings.items() if is_among(key, postponed)}
        self._store(_Saved(self._reverted(kept, {}), self._process) if kept else None)

    def bundle(self, *, keeps_keys: bool) -> Bundle:
        """Return the bundle to install. With `keeps_keys`, the data may need the new keys."""
        sections = ("encryption",) if keeps_keys else ()
        key_file = Path(self._changes.config.encryption.key_file) if keeps_keys else None
        return self._reverted(
            {key: value for key, value in self.settings.items() if not is_among(key, sections)},
            {
                name: text
                for name, text in self._files.items()
                if self._path.parent / name != key_file
            },
        )

    def _reverted(self, settings: Settings, files: dict[str, str]) -> Bundle:
        old = self._old.files
        # The old certificate makes `cluster_status` report the bundle as outdated.
        names = [CONTROL_PAIR, BROKER_CONFIG] if settings == self.settings else [CONTROL_PAIR]
        return _with(self._changes.bundle, settings, files | {x: old[x] for x in names if x in old})

    def _store(self, saved: _Saved | None) -> None:
        if saved:
            write_file(self._path, msgspec.json.encode(saved))
        else:
            self._path.unlink(missing_ok=True)


def _with(bundle: Bundle, settings: Settings, files: dict[str, str]) -> Bundle:
    config = {BROKER_CONFIG: with_settings(bundle.files[BROKER_CONFIG], settings)}
    return msgspec.structs.replace(bundle, files=bundle.files | config | files)
