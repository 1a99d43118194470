"""Refuses or reports RabbitMQ's settings where they are ignored, and guards the first password."""

import filecmp
import glob
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

from amqbroker.auth.passwords import verify
from amqbroker.config import ConfigError, FirstStart
from amqbroker.config.environment import PREFIX
from amqbroker.console.configuration import read_config
from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.deployment.image.container import ACCEPT, Container, has_data, say
from amqbroker.deployment.image.other_images import check_bitnamis_files, check_implicit_definitions
from amqbroker.deployment.image.settings import needs_consent
from amqbroker.deployment.image.sources import ENVIRONMENT, read_sources
from amqbroker.deployment.translation.run import translate
from amqbroker.deployment.translation.state import ALIASES, Verdict
from amqbroker.deployment.translation.users import IMPORT_SOURCE_KEYS
from amqbroker.server.definitions_file import DefinitionsError, read_definitions

_REPLACEMENT: Final = "use the image that is built with `--target rabbitmq`"
_VARIABLE: Final = r"RABBITMQ_(\w+_(ARGS|FILES?)|(MNESIA|NODE|SSL|VM)_\w+|USERNAME|PASSWORD)"
_USER_VARIABLE: Final = r"RABBITMQ_DEFAULT_USER|AMQBROKER_(\w*USERS|FIRST_START_USER)"
# These entries ask for what the standard image does anyway, or only allow more.
_PERMISSIVE: Final = (
    r"(loopback_users.*|ssl_options.fail_if_no_peer_cert)=false|default_user_tags.*=true"
    r"|.*=(\.\*|internal|rabbit_auth_backend_internal|(AMQ)?PLAIN|verify_none)"
    r"|listeners.tcp.\w+=5672|management.(tcp|listener).port=15672|management.listener.ssl=false"
    r"|loopback_users=none|management.(tcp|listener).ip=0\.0\.0\.0|log\.[\w.]*level=info"
)


def report_ignored_settings(container: Container) -> None:
    """Print a note for each of RabbitMQ's files and variables."""
    names = [name for name, value in container.environ.items() if value]
    for pattern in ("*.conf", "*.config", "conf.d/*.conf", "enabled_plugins", "*.json"):
        for path in sorted(filter(os.path.isfile, glob.glob(f"{container.etc}/{pattern}"))):
            with suppress(OSError):
                if filecmp.cmp(path, container.root / "opt/amqbroker/enabled_plugins"):
                    continue
            if pattern != "*.json":
                say(
                    f"{path} is ignored: {_REPLACEMENT}, or convert it with `amqbroker "
                    f"translate-config {container.etc}`, and name the result with --config"
                )
            elif "AMQBROKER_DEFINITIONS_FILE" not in names:
                say(f"{path} is ignored: {_REPLACEMENT}, or set AMQBROKER_DEFINITIONS_FILE={path}")
    for name in names:
        if re.fullmatch(_VARIABLE, name):
            say(f"{name} is ignored: {_REPLACEMENT}, or see `amqbroker sample-config`")
    if not any(re.fullmatch(_USER_VARIABLE, name) for name in names):
        say(
            "guest can log in only inside this container: for other clients, set "
            "RABBITMQ_DEFAULT_USER (which may be guest) and RABBITMQ_DEFAULT_PASS, "
            f"or {_REPLACEMENT}"
        )


def check_ignored_files(container: Container) -> None:
    """Exit rather than ignore a line that has an effect in RabbitMQ, unless that is accepted."""
    translation = read_sources(container)
    translate(translation, ())
    check_implicit_definitions(container, translation)
    check_bitnamis_files(container, translation)
    found = [
        (entry.where, entry.key)
        for path, setting in translation.settings.items()
        # With this variable, the operator has taken care of the setting.
        if PREFIX + path.upper().replace(".", "_") not in container.environ
        for entry in setting.sources
        if entry.key in translation.entries or entry.key in ALIASES
        if not re.fullmatch(_PERMISSIVE, f"{entry.key}={entry.value}")
    ]
    found += [
        (each.where, each.key or each.where)
        for each in translation.findings
        if needs_consent(each) or each.verdict is Verdict.INVALID
    ]
    accepted = container.accepted_keys()
    found = [x for x in dict.fromkeys(found) if x[0] != ENVIRONMENT and x[1] not in accepted]
    if found:
        keys = ",".join(dict.fromkeys([*accepted, *(key for _, key in found)]))
        fail(
            EXIT_USAGE,
            *(f"{where}: {key} would be ignored" for where, key in found),
            f"{_REPLACEMENT}, or accept that with {ACCEPT}={keys}",
        )


def check_first_password(container: Container, file: str | None, data: Path) -> None:
    """Exit rather than give a remote user the default password in place of an ignored one."""
    stated = ("RABBITMQ_DEFAULT_PASS", "AMQBROKER_FIRST_START_PASSWORD")
    # A pipe can be read only once.
    if any(map(container.environ.get, stated)) or (file and not os.path.isfile(file)):
        return
    try:
        config = read_config(file, {})
    except ConfigError:
        return  # `serve` reports it.
    user, password = config.first_start.user, config.first_start.password
    is_used = config.auth.internal_users and not (config.users or config.definitions.file)
    if not is_used or password != FirstStart().password or user in config.loopback_users:
        return
    if not (sources := _password_sources(container, user)):
        return
    risk = f"log in as {user!r} with the password {password!r}"
    if not has_data(data):
        advice = "omit --config" if container.replaces_rabbitmq else _REPLACEMENT
        text = f"{sources[0]} is ignored, so anyone could {risk}: set {stated[0]}, or {advice}"
        fail(EXIT_USAGE, text)
    say(
        f"{sources[0]} is ignored: check that nobody can {risk}, "
        f"or run `amqbroker ctl change_password {user}`"
    )


def _keeps_default_password(file: str, user: str) -> bool:
    """Return whether a definitions file has no users, or gives this one the default password."""
    default = FirstStart().password
    with suppress(DefinitionsError, ValueError, TypeError, LookupError, AttributeError):
        users = {each["name"]: each for each in read_definitions(file).get("users", [])}
        if not users or users[user].get("password") == default:
            return True
        return verify(users[user]["password_hash"], default.encode())
    return False


def _password_sources(container: Container, user: str) -> list[str]:
    """Return the places that may give the first user another password than the default."""
    translation, default = read_sources(container), FirstStart().password
    entries = translation.find("default_pass") + [
        each
        for each in translation.find(IMPORT_SOURCE_KEYS)
        if not _keeps_default_password(each.value, user)
    ]
    names = ("RABBITMQ_DEFAULT_PASS_FILE", "RABBITMQ_PASSWORD", "RABBITMQ_PASSWORD_FILE")
    return [
        *(f"{each.where}: {each.key}" for each in entries if each.value != default),
        *(name for name in names if container.environ.get(name, "") not in ("", default)),
        *(
            each.where
            for each in translation.findings
            if "cannot be read" in each.reason
            or (each.key == "default_pass" and each.verdict is Verdict.INVALID)
        ),
    ]
