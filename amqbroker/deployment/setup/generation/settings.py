"""The settings for all nodes in the cluster directory, and the files that they name."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec
from msgspec import inspect

from amqbroker import presence
from amqbroker.config import Config, ConfigError, load, locate_setting
from amqbroker.config.encryption import parse_keys
from amqbroker.config.model import PATH, struct_type_info
from amqbroker.config.yaml_edits import Key, read_settings
from amqbroker.config.yaml_tree import yaml_text
from amqbroker.deployment.setup.files import SetupError
from amqbroker.deployment.setup.generation import certificates
from amqbroker.deployment.setup.generation.node_files import FILES, SYSTEM, generated_config
from amqbroker.deployment.setup.generation.plan import Plan
from amqbroker.text.decoding import decode_text

SETTINGS_FILE: Final = "settings.yaml"
_FILE_BYTES_MAX: Final = 1 << 20
_TEMPLATE: Final = """\
# The settings of all nodes, which `amqbroker sample-config` describes. Put keys and CAs in the
# folder `files`, and name them as files/NAME. After a change, run `amqbroker cluster update`.
"""
_RESERVED: Final = {
    "users|vhosts|first_start": "manage users and virtual hosts with `amqbroker ctl`",
    r"tls\.(certificate|key)": "pass --certificate to `amqbroker cluster renew` instead",
    r"control|cluster\.(name|node|zone|founder|bind|address|(previous_)?secret|tls|zookeeper)": (
        "`amqbroker cluster` generates this setting"
    ),
}


def settings_files(plan: Plan) -> dict[str, str]:
    """Return the files that `read_into` has last read."""
    return {SETTINGS_FILE: plan.settings or _TEMPLATE, **plan.files}


def read_into(plan: Plan, directory: Path) -> None:
    """Check a directory's settings and files, and copy them into its plan."""
    source = directory / SETTINGS_FILE
    if not presence.exists(source):
        return
    plan.settings, plan.files = _read(source, yaml_text), {}
    for path in sorted((directory / FILES).glob("[!.]*")):
        if presence.is_file(path) and re.fullmatch(r"\w[\w.-]*", path.name):
            plan.files[f"{FILES}/{path.name}"] = _read(path)
    problems = [
        f"{locate_setting(key, plan.settings, str(source), {}, {})}: {'.'.join(key)}: {problem}"
        for key, value in read_settings(plan.settings, str(source)).items()
        for problem in _problems(plan, directory, key, value)
    ]
    generated = msgspec.yaml.decode(generated_config(plan, plan.nodes[0], SYSTEM))
    try:
        load(plan.settings, str(source), defaults=generated)
    except ConfigError as error:
        problems += map(str, error.problems)
    if problems:
        raise SetupError(*problems)


def _read(path: Path, decode: Callable[[bytes], str] = decode_text) -> str:
    if path.stat().st_size > _FILE_BYTES_MAX:
        raise SetupError(f"{path} is too large for a bundle: install it on the nodes yourself")
    try:
        return decode(path.read_bytes()).replace("\r\n", "\n")
    except ValueError as error:
        raise SetupError(f"{path}: {error}") from None


def _problems(plan: Plan, directory: Path, key: Key, value: object) -> Iterator[str]:
    for pattern, advice in _RESERVED.items():
        if re.match(rf"({pattern})\b", ".".join(key)):
            yield advice
    if not (value and isinstance(value, str) and _is_path(key)):
        return
    name = value.replace(f"{SYSTEM.config / FILES}/", f"{FILES}/")
    if name not in plan.files:
        if not name.startswith("/"):
            yield (
                f"expected {FILES}/NAME for a file in {directory / FILES}, or an absolute path on "
                "the nodes, but there is no such file"
            )
        return
    try:
        if key == ("encryption", "key_file"):
            parse_keys(plan.files[name])
        elif key[-1] in ("certificate", "ca_certificates"):
            certificates.read_certificates(directory / name)
    except (SetupError, ValueError) as error:
        yield str(error)


def _is_path(key: Key) -> bool:
    kind: inspect.Type | None = struct_type_info(Config)
    for name in key:
        if isinstance(kind, inspect.StructType):
            kind = next((each.type for each in kind.fields if each.name == name), None)
        else:
            kind = kind.value_type if isinstance(kind, inspect.DictType) else None
    return isinstance(kind, inspect.Metadata) and kind.extra == PATH
