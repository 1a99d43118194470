"""Works out which files a bundle changes on a machine, and changes them."""

import secrets
import time
from functools import reduce
from pathlib import Path
from typing import Final, cast, final

import msgspec
from msgspec import Struct

from amqbroker import presence
from amqbroker.config import Config, ConfigError, load
from amqbroker.config.yaml_edits import Settings, differences, read_settings, with_settings
from amqbroker.deployment.setup.edits import add_missing_sections, merge, top_level_keys
from amqbroker.deployment.setup.files import SetupError, read_if_present, write_file
from amqbroker.deployment.setup.generation.bundle import Bundle
from amqbroker.deployment.setup.generation.node_files import (
    AUTHORITY,
    BROKER_CONFIG,
    Layout,
    operator_file,
)
from amqbroker.deployment.setup.installation import services
from amqbroker.deployment.setup.installation.checks import succession_problems
from amqbroker.server.installation import CONFIG_ID_FILE, RECORD_FILE, is_empty, may_start_blank

_PASSWORD: Final = ("cluster", "zookeeper", "password")
_SECRETS: Final = (("cluster", "secret"), ("cluster", "previous_secret"), _PASSWORD)


class Record(Struct):
    """The generated files of the last installation, from which the operator's edits differ."""

    bundle: Bundle
    units: dict[str, str]


@final
class Changes:
    """The effect of a bundle on a machine's files. Nothing is written before `apply`."""

    def __init__(self, bundle: Bundle, layout: Layout, unit_directory: Path) -> None:
        self.bundle = bundle
        self.unit = unit_directory / services.BROKER
        self.record = read_record(layout.config / RECORD_FILE)
        if self.record and (problems := list(succession_problems(bundle, self.record.bundle))):
            raise SetupError(*problems)
        self.writes: dict[Path, str] = {}
        # The files in `writes` whose edits cannot be kept.
        self.conflicts: list[Path] = []
        self.notes: list[str] = []
        old_files = self.record.bundle.files if self.record else {}
        self.has_new_keys = old_files.get(AUTHORITY) in bundle.former_authorities
        known = [
            *bundle.revoked_operators,
            *(self.record.bundle.operators() if self.record else ()),
        ]
        revoked = sorted(set(map(operator_file, known)) - bundle.files.keys())
        self.removals = [path for name in revoked if presence.exists(path := layout.config / name)]
        for name, text in bundle.files.items():
            if name != BROKER_CONFIG:
                self._compare(layout.config / name, old_files.get(name), text)
        self.lacks_config = not presence.exists(layout.config / BROKER_CONFIG)
        # The settings that change, and those among them that the operator has edited.
        self.settings: Settings = {}
        self.edited_settings: list[str] = []
        # The operator's values for the settings that the bundle takes over.
        self.replaced_edits: Settings = {}
        # The login that ZooKeeper knows, if it changes.
        self.former_login = ""
        self._compare_config(layout, old_files.get(BROKER_CONFIG))
        self.config = self._load_config(layout.config / BROKER_CONFIG)
        self.layout = layout._replace(data=Path(self.config.data_dir or layout.data))
        names = [services.ZOOKEEPER] if bundle.node.server_id else []
        names.append(services.BROKER)
        claims, self.drop_ins = may_start_blank(self.config), services.read_drop_ins(self.unit)
        own = (read_if_present(self.unit) or "").replace("System=strict\n", "") + self.drop_ins
        self.units = {name: services.unit_text(name, self.layout, claims, own) for name in names}
        old_units = self.record.units if self.record else {}
        for name, text in self.units.items():
            self._compare(unit_directory / name, old_units.get(name), text)

    def apply(self, group: int) -> list[Path]:
        """Write the files so that `group` can read them. Return the copies of conflicting files."""
        copies = [path.with_name(f"{path.name}.{time.time_ns()}.old") for path in self.conflicts]
        for path, copy in zip(self.conflicts, copies, strict=True):
            write_file(copy, path.read_bytes())
        if self.lacks_config or not self.record:
            write_file(self.layout.config / CONFIG_ID_FILE, secrets.token_hex(16), 0o644)
        for path in self.removals:
            path.unlink(missing_ok=True)
        for path, text in self.writes.items():
            write_file(path, text, 0o644 if path.name in self.units else 0o640, group)
        record = Record(self.bundle, self.units)
        write_file(self.layout.config / RECORD_FILE, msgspec.json.encode(record))
        return copies

    def _compare(self, path: Path, old: str | None, new: str) -> None:
        current = read_if_present(path)
        if current is None and old == new and path.parent.name == "operators":
            self.notes.append(f"the operator {path.stem} stays revoked: {path} was deleted")
            return
        result: str | None
        if old is None and self.bundle.expects_data() and path.name == services.BROKER:
            result = current or new
        elif current in (None, old, new):
            result = new
        elif self.has_new_keys and path.suffix == ".pem" and old != new:
            result = None
        else:
            # The unit's edits may give the broker its keys, so they stay unless the data moves.
            yields = path == self.unit and f"MountsFor={self.layout.data}\n" in (old or "")
            result = None if old is None else merge(old, new, current or "", yields=yields)
            if result not in (None, new):
                self.notes.append(f"keeping your edits to {path}")
        if result is None:
            self.conflicts.append(path)
            result = new
        if result != current:
            self.writes[path] = result

    def _compare_config(self, layout: Layout, old: str | None) -> None:
        path, new = layout.config / BROKER_CONFIG, self.bundle.files[BROKER_CONFIG]
        current = read_if_present(path)
        before = read_settings(current or "", str(path))
        if old is None and self.bundle.expects_data():
            # This machine's single broker was set up by hand.
            if kept := ", ".join(top_level_keys(current or "")):
                self.notes.append(f"keeping these settings, on this node only: {kept}")
            result = add_missing_sections(current or "", new)
        elif current in (None, new):
            result = new
        elif old is None and is_empty(Path(str(before.get(("data_dir",), layout.data)))):
            self.conflicts.append(path)
            result = new
        else:
            result = self._merge_config(path, old or "", new, current or "")
        if current is not None and (old or result != new):
            result = with_settings(result, {("users",): before.get(("users",))})
        after = read_settings(result, str(path))
        self.settings = differences(before, after)
        if self.has_new_keys and self.bundle.peers:
            former = read_settings(old or "") | before
            if _PASSWORD in former:
                self.former_login = f"{former['cluster', 'zookeeper', 'user']}:{former[_PASSWORD]}"
        if result != current:
            self.writes[path] = result

    def _merge_config(self, path: Path, old: str, new: str, current: str) -> str:
        generated, wanted, present = map(read_settings, (old, new, current))
        edits, changes = differences(generated, present), differences(generated, wanted)
        for key in edits.keys() & changes.keys():
            if key not in wanted and generated[key] == str(_default_of(key)):
                # The bundle has only stopped repeating a default, so the edit stays.
                del changes[key]
        forced: Settings = {("users",): present.get(("users",))}
        if self.has_new_keys:
            forced |= {key: wanted.get(key) for key in _SECRETS}
        self.replaced_edits = {
            key: edits[key] for key in changes if key in edits and key not in forced
        }
        self.edited_settings = [
            ".".join(key) for key, value in self.replaced_edits.items() if value != changes[key]
        ]
        if self.edited_settings:
            self.conflicts.append(path)
        if kept := ", ".join(".".join(key) for key in edits if key not in changes | forced):
            self.notes.append(f"keeping your edits to {path}, which a new machine lacks: {kept}")
        return new if current == old else with_settings(current, changes | forced)

    def _load_config(self, path: Path) -> Config:
        try:
            config = load(self.writes.get(path) or read_if_present(path) or "", str(path))
        except ConfigError as error:
            raise SetupError(*map(str, error.problems)) from None
        if self.bundle.peers and config.cluster.name != self.bundle.cluster:
            raise SetupError(
                f"the cluster section of {path} is not that of {self.bundle.cluster}: "
                + ("restore it" if self.record else "delete the section")
            )
        return config


def _default_of(key: tuple[str, ...]) -> object:
    return reduce(lambda section, name: getattr(section, name, None), key, cast("object", Config()))


def read_record(path: Path, remedy: str = "delete it, and install again") -> Record | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Record)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, ValueError) as error:
        raise SetupError(f"{path} is damaged ({error}): {remedy}") from None
