"""Works out which files a bundle changes on a machine, and changes them."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Final, final

import msgspec
from msgspec import Struct

from amqbroker.cli.setup import services
from amqbroker.cli.setup.bundle import Bundle
from amqbroker.cli.setup.checks import succession_problems
from amqbroker.cli.setup.edits import add_missing_sections, merge, top_level_keys
from amqbroker.cli.setup.files import SetupError, read_if_present, write_file
from amqbroker.cli.setup.node_files import BROKER_CONFIG, Layout, operator_file
from amqbroker.config import Config, ConfigError, load

RECORD_FILE: Final = "installed.json"


class Record(Struct):
    """The generated files of the last installation, from which the operator's edits differ."""

    bundle: Bundle
    units: dict[str, str]


@final
class Changes:
    """The effect of a bundle on a machine's files. Nothing is written before `apply`."""

    def __init__(self, bundle: Bundle, layout: Layout, unit_directory: Path) -> None:
        self.bundle = bundle
        self.record = _read_record(layout.config / RECORD_FILE)
        if self.record and (problems := list(succession_problems(bundle, self.record.bundle))):
            raise SetupError(*problems)
        self.writes: dict[Path, str] = {}
        # The files in `writes` whose edits cannot be kept.
        self.conflicts: list[Path] = []
        self.notes: list[str] = []
        revoked = (layout.config / operator_file(name) for name in bundle.revoked_operators)
        self.removals = [path for path in revoked if path.exists()]
        old_files = self.record.bundle.files if self.record else {}
        for name, text in bundle.files.items():
            self._compare(layout.config / name, old_files.get(name), text)
        self.config = self._load_config(layout.config / BROKER_CONFIG)
        self.layout = layout._replace(data=Path(self.config.data_dir or layout.data))
        names = [services.ZOOKEEPER] if bundle.node.server_id else []
        names.append(services.BROKER)
        self.units = {name: services.unit_text(name, self.layout) for name in names}
        old_units = self.record.units if self.record else {}
        for name, text in self.units.items():
            self._compare(unit_directory / name, old_units.get(name), text)

    def apply(self, group: int) -> list[Path]:
        """Write the files so that `group` can read them. Return the copies of conflicting files."""
        copies = [path.with_name(f"{path.name}.{time.time_ns()}.old") for path in self.conflicts]
        for path, copy in zip(self.conflicts, copies, strict=True):
            write_file(copy, path.read_bytes())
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
        if old is None and self.bundle.expects_data():
            result = self._adopt(path, new, current)
        elif current in (None, new):
            result = new
        else:
            result = None if old is None else merge(old, new, current or "")
            if result not in (None, new):
                self.notes.append(f"keeping your edits to {path}")
        if result is None:
            self.conflicts.append(path)
            result = new
        if result != current:
            self.writes[path] = result

    def _adopt(self, path: Path, new: str, current: str | None) -> str | None:
        """Return a file's content on a machine whose single broker was set up by hand."""
        if path.name == BROKER_CONFIG:
            if kept := ", ".join(top_level_keys(current or "")):
                self.notes.append(f"keeping these settings, on this node only: {kept}")
            return add_missing_sections(current or "", new)
        if path.name == services.BROKER:
            return current or new
        return new if current in (None, new) else None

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


def _read_record(path: Path) -> Record | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Record)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, ValueError) as error:
        raise SetupError(f"{path} is damaged ({error}): delete it, and install again") from None
