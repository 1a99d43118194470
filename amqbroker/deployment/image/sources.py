"""Collects the configuration that RabbitMQ would read in a container: its files and variables."""

import glob
import os
import re
from pathlib import Path
from typing import Final

from amqbroker.deployment.image.container import Container
from amqbroker.deployment.translation.advanced import add_terms
from amqbroker.deployment.translation.env_file import VARIABLE_KEYS
from amqbroker.deployment.translation.erlang_terms import TermError, parse_list
from amqbroker.deployment.translation.files import Files, additional_files, read_files
from amqbroker.deployment.translation.state import Entry, Translation, Verdict

ENVIRONMENT: Final = "environment"
# Other variables with this prefix are harmless, or belong to applications that share an env file.
_SETTING: Final = re.compile(
    r"RABBITMQ_(DEFAULT_(USER|PASS|VHOST)|NODE_(PORT|IP_ADDRESS)|SERVER_\w+_ARGS"
    r"|MNESIA_BASE|(MNESIA|QUORUM|STREAM)_DIR|NODENAME)"
)
# A word of Erlang's command line. A comma or an opening bracket continues it after a space.
_WORD: Final = re.compile(r"""(?:"[^"]*"|[,\[{]\s*|\s*[\]}]|\S)+""")
_OPAQUE_FLAGS: Final = ("-config", "-conf", "-args_file", "-eval", "-run", "-s")


def read_sources(container: Container) -> Translation:
    """Return RabbitMQ's entries, not yet translated."""
    translation = Translation(replaces_rabbitmq=True)
    translation = read_files(translation, _find_files(container, translation), container.environ)
    for name, value in container.environ.items():
        if value and (match := _SETTING.fullmatch(name)):
            translation.add(Entry(VARIABLE_KEYS.get(match[1], name), value, ENVIRONMENT))
    for entry in translation.find("RABBITMQ_SERVER_\\w+_ARGS"):
        _add_arguments(translation, entry)
    if listed := container.environ.get("RABBITMQ_ENABLED_PLUGINS"):
        names = re.findall(r"\w+", listed)
        translation.plugins = {each: Entry(each, "", "RABBITMQ_ENABLED_PLUGINS") for each in names}
    translation.plugins = translation.plugins or {}
    return translation


def _find_files(container: Container, translation: Translation) -> Files:
    # Bitnami's image copies the files of the first directory over those of the others.
    home = container.root / "opt/bitnami/rabbitmq"
    bitnami = [container.bitnami_dir / "conf", home / "conf", home / "etc/rabbitmq"]

    def find(variable: str, name: str, *suffixes: str) -> Path | None:
        paths = [container.path(variable, each / name) for each in (*bitnami, container.etc)]
        path = paths[-1]
        candidates = (Path(f"{each}{end}") for each in paths for end in ("", *suffixes))
        found = next(filter(_may_be_file, candidates), None)
        if found is None and container.environ.get(variable):
            translation.warn(f"{variable}: there is no file {path}")
        return found

    # Only in conf.d does RabbitMQ ask for a suffix.
    if more := container.environ.get("RABBITMQ_CONFIG_FILES"):
        additional = _matches(os.path.join(more, "*") if os.path.isdir(more) else more)
    else:
        additional = additional_files(translation, container.etc / "conf.d")
    for each in reversed(bitnami):
        additional += [*additional_files(translation, each / "conf.d"), each / "custom.conf"]
    main = "RABBITMQ_CONF_FILE" if container.environ.get("RABBITMQ_CONF_FILE") else ""
    plugins = [each / "enabled_plugins" for each in bitnami]
    if container.environ.get("RABBITMQ_ENABLED_PLUGINS_FILE"):
        plugins = []
    return Files(
        (main and find(main, "rabbitmq"))
        or find("RABBITMQ_CONFIG_FILE", "rabbitmq", ".config", ".conf"),
        list(filter(_may_be_file, additional)),
        find("RABBITMQ_ADVANCED_CONFIG_FILE", "advanced.config", ".config"),
        next(filter(_may_be_file, [*plugins, container.plugins_file]), None),
        find("RABBITMQ_CONF_ENV_FILE", "rabbitmq-env.conf"),
    )


def _matches(pattern: str) -> list[Path]:
    """Expand one of Erlang's wildcards, which match hidden files and can have `{a,b}`."""
    if choice := re.search(r"\{([^{}]*)\}", pattern):
        patterns = (pattern.replace(choice[0], each, 1) for each in choice[1].split(","))
        return sorted({path for each in patterns for path in _matches(each)})
    # Without a match, the pattern reveals a directory that cannot be read.
    return sorted(map(Path, glob.glob(pattern, recursive=True, include_hidden=True) or [pattern]))


def _may_be_file(path: Path) -> bool:
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, PermissionError)
    # A container engine mounts an empty directory in place of a file that the host lacks.
    return not os.path.isdir(path)


def _add_arguments(translation: Translation, entry: Entry) -> None:
    """Add the settings of `-rabbit NAME VALUE` and the like. Other flags tune Erlang."""
    words, flag = iter(_WORD.findall(entry.value)), ""
    for word in words:
        if word in _OPAQUE_FLAGS or (word[0] == "$" and entry.key not in word):
            reason = f"{word} can change any setting: move the settings to rabbitmq.conf"
            translation.report(Verdict.UNSAFE, reason, entry)
        if word[0] in "+-$":
            flag = word
        elif flag.startswith("-rabbit"):
            try:
                terms = parse_list(f"[{{{flag[1:]}, [{{{word}, {next(words, '')}}}]}}].")
                add_terms(translation, entry.key, terms)
            except TermError as error:
                reason = f"{flag} needs pairs of a name and an Erlang term: {error}"
                translation.report(Verdict.UNSAFE, reason, entry)
