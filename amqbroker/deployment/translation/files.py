"""Finds and reads the files of RabbitMQ's configuration directory, in RabbitMQ's order."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple, final

from amqbroker.deployment.translation.advanced import add_terms
from amqbroker.deployment.translation.conf_syntax import Assignment, BadLine, parse_conf
from amqbroker.deployment.translation.env_file import add_variables
from amqbroker.deployment.translation.erlang_terms import TermError, parse_list
from amqbroker.deployment.translation.state import Entry, Translation, Verdict
from amqbroker.text.decoding import decode_text

FILE_BYTES_MAX: Final = 1_048_576
# Variables can multiply the length of a value at each level.
VALUE_LENGTH_MAX: Final = 65_536
NESTING_MAX: Final = 20
# Limits for all includes and variables together. A file or a value counts each time that it is
# used.
LOOKUPS_MAX: Final = 1_000
CHARACTERS_MAX: Final = 2 * FILE_BYTES_MAX

# An unclosed variable matches too, so that the rest of the value is scanned only once.
_VARIABLE: Final = re.compile(r"\$\(([^)]+)(\))?")


class Files(NamedTuple):
    """RabbitMQ's configuration files. `script` is rabbitmq-env.conf."""

    main: Path | None
    additional: list[Path]
    advanced: Path | None
    plugins: Path | None
    script: Path | None


class _LimitError(Exception):
    """Includes or variables expand too far. The arguments are the place and the reason."""


@final
class _Budget:
    """The work that includes and variables may still cause. The methods raise `_LimitError`."""

    def __init__(self) -> None:
        self._lookups = LOOKUPS_MAX
        self._characters = CHARACTERS_MAX

    def count_lookups(self, count: int, where: str) -> None:
        self._lookups -= count
        if self._lookups < 0:
            raise _LimitError(where, f"files are included more than {LOOKUPS_MAX} times")

    def counted(self, text: str, where: str) -> str:
        self._characters -= len(text)
        if self._characters < 0:
            reason = f"the configuration expands to more than {CHARACTERS_MAX} characters"
            raise _LimitError(where, reason)
        return text


def read_configuration(path: Path, plugins: Path | None, environ: Mapping[str, str]) -> Translation:
    """Read a main file or a directory, together with the files that RabbitMQ expects beside it."""
    translation = Translation()
    directory = path if os.path.isdir(path) else path.parent
    main = _main_file(translation, path) if os.path.isdir(path) else path
    files = Files(
        main,
        additional_files(translation, directory / "conf.d"),
        _existing(directory, "advanced.config"),
        plugins or _existing(directory, "enabled_plugins"),
        _existing(directory, "rabbitmq-env.conf"),
    )
    translation = read_files(translation, files, environ)
    if not translation.files and not translation.findings:
        _reject(translation, str(path), "the directory has no rabbitmq.conf")
    if directory.resolve().name == "conf.d":
        reason = "this is only a part of the configuration: name the directory that contains conf.d"
        translation.report(Verdict.UNSAFE, reason, Entry("conf.d", "", str(path)))
    return translation


def read_files(translation: Translation, files: Files, environ: Mapping[str, str]) -> Translation:
    """Return `translation` with the files' entries, or a refusal if they expand too far."""
    main = files.main
    advanced = main if main and _has_terms(main) else files.advanced
    budget = _Budget()
    try:
        if main is not None and main != advanced:
            _read_conf(translation, budget, main, ())
        for file in files.additional:
            _read_conf(translation, budget, file, ())
        _expand_variables(translation, budget, environ)
    except _LimitError as error:
        # Findings about a partly read configuration would mislead.
        refused = Translation()
        _reject(refused, *error.args)
        return refused
    if advanced is not None:
        _read_advanced(translation, advanced)
    if files.plugins is not None:
        _read_plugins(translation, files.plugins)
    if files.script is not None:
        add_variables(translation, str(files.script), _read(translation, files.script))
    return translation


def _has_terms(main: Path) -> bool:
    """Return whether the main file is in Erlang's syntax. Without a suffix, its text decides."""
    if main.suffix in (".conf", ".config") or not os.path.isfile(main):
        return main.suffix == ".config"
    return re.sub(r"%.*", "", _read(Translation(), main)).lstrip().startswith("[")


def _existing(directory: Path, name: str) -> Path | None:
    """Return the file if there is an entry with its name, even one that cannot be read."""
    return directory / name if os.path.lexists(directory / name) else None


def _main_file(translation: Translation, directory: Path) -> Path | None:
    old, new = _existing(directory, "rabbitmq.config"), _existing(directory, "rabbitmq.conf")
    if old and new:
        translation.warn(f"{new} is ignored, because RabbitMQ prefers {old}")
    return old or new


def additional_files(translation: Translation, directory: Path) -> list[Path]:
    """Return the files that RabbitMQ reads from conf.d."""
    try:
        files = sorted(directory.iterdir()) if os.path.lexists(directory) else []
    except OSError as error:
        _reject(translation, str(directory), f"cannot be read: {error.strerror}")
        return []
    for file in files:
        # Kubernetes keeps the data of a mounted directory in entries that start with two dots.
        if file.suffix != ".conf" and not file.name.startswith("."):
            translation.warn(f"{file} is ignored, as in RabbitMQ: its name does not end with .conf")
    return [file for file in files if file.suffix == ".conf"]


def _reject(translation: Translation, where: str, reason: str) -> None:
    translation.report(Verdict.INVALID, reason, Entry("", "", where))


def _read(translation: Translation, file: Path) -> str:
    """Return the text of a file, or report why it cannot be read and return an empty string."""
    try:
        with file.open("rb") as opened:
            data = opened.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise ValueError(f"the file is larger than {FILE_BYTES_MAX} bytes")
        text = decode_text(data)
        if lone := re.search(r"\r[^\r\n]", text):
            line = text.count("\n", 0, lone.start()) + 1
            raise ValueError(f"line {line} ends with a carriage return alone: use LF or CRLF")
    except OSError as error:
        _reject(translation, str(file), f"cannot be read: {error.strerror}")
    except ValueError as error:
        _reject(translation, str(file), str(error))
    else:
        translation.files.append(str(file))
        return text
    return ""


def _read_conf(
    translation: Translation, budget: _Budget, file: Path, parents: tuple[Path, ...]
) -> None:
    for line in parse_conf(budget.counted(_read(translation, file), str(file))):
        where = f"{file}:{line.line}"
        if isinstance(line, BadLine):
            _reject(translation, where, line.reason)
        elif isinstance(line, Assignment):
            entry = Entry(line.key, line.value, where)
            if line.is_truncated:
                reason = "the value ends before the #, as in RabbitMQ"
                translation.report(Verdict.WARNING, reason, entry)
            translation.add(entry)
        else:
            pattern = file.parent / line.pattern
            included = sorted(pattern.parent.glob(re.sub(r"\*+", "*", pattern.name or ".")))
            budget.count_lookups(len(included) or 1, where)
            if not included:
                reason = f"{pattern} matches no file here, so settings may be missing"
                translation.report(Verdict.UNSAFE, reason, Entry("include", "", where))
            for each in included:
                if each.resolve() in (*parents, file.resolve()) or len(parents) > NESTING_MAX:
                    _reject(translation, where, f"{each} includes itself")
                else:
                    _read_conf(translation, budget, each, (*parents, file.resolve()))


def _expand_variables(
    translation: Translation, budget: _Budget, environ: Mapping[str, str]
) -> None:
    """Replace `$(NAME)` with another key's value or a variable, and `$(<FILE)` with a file."""
    expanded: dict[str, str] = {}

    def value_of(name: str, entry: Entry, parents: tuple[str, ...]) -> str:
        if name.startswith("<"):
            budget.count_lookups(1, entry.where)
            file = Path(entry.where.rpartition(":")[0]).parent / name[1:].strip()
            return budget.counted(_read(translation, file), entry.where).strip()
        if other := translation.get(name):
            if name in parents or len(parents) > NESTING_MAX:
                raise ValueError(f"$({name}) refers to itself")
            return budget.counted(expand(other, (*parents, name)), entry.where)
        if name not in environ:
            raise ValueError(f"$({name}) is neither a key nor a variable of this environment")
        return budget.counted(environ[name], entry.where)

    def expand(entry: Entry, parents: tuple[str, ...]) -> str:
        if entry.key not in expanded:
            value = _VARIABLE.sub(
                lambda match: value_of(match[1].strip(), entry, parents) if match[2] else match[0],
                budget.counted(entry.value, entry.where),
            )
            if len(value) > VALUE_LENGTH_MAX:
                raise ValueError(f"the value is longer than {VALUE_LENGTH_MAX} characters")
            expanded[entry.key] = value
        return expanded[entry.key]

    entries: dict[str, Entry] = {}
    for key, entry in translation.entries.items():
        try:
            entries[key] = entry._replace(value=expand(entry, (key,)))
        except ValueError as error:
            translation.report(Verdict.INVALID, str(error), entry)
    translation.entries = entries


def _read_advanced(translation: Translation, file: Path) -> None:
    try:
        add_terms(translation, str(file), parse_list(_read(translation, file)))
    except TermError as error:
        reason = f"the file can change any setting, and cannot be read: {error}"
        translation.report(Verdict.UNSAFE, reason, Entry(file.name, "", f"{file}:{error.line}"))


def _read_plugins(translation: Translation, file: Path) -> None:
    try:
        terms = parse_list(_read(translation, file))
        for term in terms:
            if term.bracket:
                raise TermError(term.line, "expected the name of a plugin")
    except TermError as error:
        _reject(translation, f"{file}:{error.line}", str(error))
        return
    translation.plugins = {term.text: Entry(term.text, "", f"{file}:{term.line}") for term in terms}
