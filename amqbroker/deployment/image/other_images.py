"""The variables and files of Bitnami's image, and of the official one before RabbitMQ 3.9.

Applications often share an env file with the official image, which ignores such variables as
RABBITMQ_USERNAME. They therefore apply only where RabbitMQ's own settings leave their subject open.

Source: Bitnami's `rabbitmq-env.sh` and `librabbitmq.sh`, and the former `docker-entrypoint.sh`.
"""

import os
import re
from pathlib import Path
from typing import Final

from amqbroker.config import FirstStart
from amqbroker.deployment.image.container import ACCEPT, Container, has_data, say
from amqbroker.deployment.image.sources import ENVIRONMENT
from amqbroker.deployment.translation.state import Entry, Translation, Verdict
from amqbroker.deployment.translation.users import IMPORT_SOURCE_KEYS
from amqbroker.server.definitions_file import DefinitionsError, read_definitions

_GUEST: Final = FirstStart().user
_BITNAMI_USER: Final = "user"
_BITNAMI_PASSWORD: Final = "bitnami"
_YES: Final = ("yes", "true", "1")
# These variables show that a deployment is meant for Bitnami's image. NODE_NAME and ERL_COOKIE do
# not: they are common misspellings of the official image's variables.
_ONLY_BITNAMI: Final = re.compile(
    r"RABBITMQ_((SECURE_PASSWORD|MANAGEMENT_ALLOW_WEB_ACCESS)=.+|NODE_TYPE=(stats|queue-\w+))"
)
_LOGIN: Final = re.compile(r"RABBITMQ_(USER(NAME)?|PASS(WORD)?)(_FILE)?")
# Bitnami's variables that have the value of a key.
_KEYS: Final = {
    "VHOST": "default_vhost",
    "NODE_PORT_NUMBER": "listeners.tcp.default",
    "MANAGEMENT_PORT_NUMBER": "management.tcp.port",
    "MANAGEMENT_BIND_IP": "management.tcp.ip",
    "NODE_DEFAULT_QUEUE_TYPE": "default_queue_type",
    "DISK_FREE_ABSOLUTE_LIMIT": "disk_free_limit.absolute",
    "DISK_FREE_RELATIVE_LIMIT": "disk_free_limit.relative",
}
# The variables that may remain unobeyed, with the keys that cover their subjects.
_SUBJECTS: Final = {
    "SSL_((CA|CACERT|CERT|KEY)_?FILE|VERIFY|FAIL_IF_NO_PEER_CERT)": "ssl_options",
    "MANAGEMENT_SSL_\\w+": "management.ssl",
    "VM_MEMORY_HIGH_WATERMARK": "vm_memory_high_watermark",
    "DISK_FREE_(ABSOLUTE|RELATIVE)_LIMIT": "disk_free_limit",
    "LOAD_DEFINITIONS|DEFINITIONS_FILE": "load_definitions",
    "ENABLE_LDAP": "auth_backends",
    "NODE_PORT_NUMBER": "listeners.tcp",
    "USERNAME": "default_user",
    "PASSWORD(_FILE)?": "default_pass",
}
# With these values, such a variable asks for the default.
_DEFAULT_VALUES: Final = ("", "no", "false", "5672", FirstStart().password)


def _variable(container: Container, name: str) -> str:
    """Return the value of RABBITMQ_NAME, unless the operator has accepted that it is ignored."""
    name = f"RABBITMQ_{name}"
    return "" if name in container.accepted_keys() else container.environ.get(name, "")


def _bitnami_signs(container: Container) -> list[str]:
    places = (container.bitnami_dir.parent, container.root / "opt/bitnami")
    signs = [str(each) for each in container.mounts() if any(map(each.is_relative_to, places))]
    return signs + [
        x for x, value in container.environ.items() if _ONLY_BITNAMI.fullmatch(f"{x}={value}")
    ]


def adopt_variables(container: Container, translation: Translation) -> None:
    """Add the entries for which Bitnami's variables stand. Call this before the translation."""
    has_definitions = _adopt_definitions(container, translation)
    signs = _bitnami_signs(container)
    if not (signs or has_definitions) and _has_only_bitnamis_password(container, translation):
        signs = ["RABBITMQ_PASSWORD"]
    if not signs:
        for script in _scripts(container):
            translation.warn(f"{script} is not run: only Bitnami's image runs such scripts")
        return
    say(f"the variables of Bitnami's image apply, because of {signs[0]}")
    if not has_definitions:
        _adopt_login(container, translation)
    for name, key in _KEYS.items():
        _offer(translation, key, _variable(container, name))
    if watermark := _variable(container, "VM_MEMORY_HIGH_WATERMARK"):
        if re.fullmatch(r"[0-9]{1,3}(\.[0-9]+)?%", watermark):
            watermark = f"{float(watermark[:-1]) / 100:.3f}"
        kind = "relative" if "." in watermark else "absolute"
        _offer(translation, f"vm_memory_high_watermark.{kind}", watermark)
    if names := re.findall(r"\w+", _variable(container, "PLUGINS")):
        # Bitnami's image adds these to the plugins that are always on.
        names.append("rabbitmq_prometheus")
        translation.plugins = {each: Entry(each, "", "RABBITMQ_PLUGINS") for each in names}
    _refuse_bitnamis_steps(container, translation)


def _offer(translation: Translation, key: str, value: str) -> None:
    if value and not translation.get(key):
        translation.add(Entry(key, value, ENVIRONMENT))


def _definitions_file(container: Container) -> Path:
    return container.path("RABBITMQ_DEFINITIONS_FILE", container.root / "app/load_definition.json")


def _may_have_users(file: Path) -> bool:
    try:
        return "users" in read_definitions(str(file))
    except DefinitionsError:
        return True  # The import reports the error.


def _adopt_definitions(container: Container, translation: Translation) -> bool:
    """Return whether definitions replace the default user."""
    if _variable(container, "LOAD_DEFINITIONS").lower() in _YES and not translation.find(
        IMPORT_SOURCE_KEYS
    ):
        file = _definitions_file(container)
        if os.access(file, os.R_OK) and _may_have_users(file):
            _offer(translation, "load_definitions", str(file))
        elif os.path.exists(file):
            reason = (
                f"{file} must be readable and have users, as no default user is created with it"
            )
            translation.report(
                Verdict.UNSAFE, reason, Entry("RABBITMQ_LOAD_DEFINITIONS", "", ENVIRONMENT)
            )
    return bool(translation.find(IMPORT_SOURCE_KEYS))


def _has_only_bitnamis_password(container: Container, translation: Translation) -> bool:
    """Return whether ignoring RABBITMQ_PASSWORD would leave its user with the default password."""
    if translation.get("default_pass") or _variable(container, "PASSWORD") in _DEFAULT_VALUES:
        return False
    name, user = _variable(container, "USERNAME"), translation.get("default_user")
    # Bitnami has no RABBITMQ_USER, but scripts that call add_user often do.
    return name == user.value if user else bool(name or not _variable(container, "USER"))


def _adopt_login(container: Container, translation: Translation) -> None:
    """Complete the default user as Bitnami's image would."""
    name, password = _variable(container, "USERNAME"), _variable(container, "PASSWORD")
    user, has_password = translation.get("default_user"), translation.get("default_pass")
    if "RABBITMQ_PASSWORD" in container.accepted_keys():
        return
    # Bitnami's image then replaces the file's password, which may be a placeholder.
    is_secure = _variable(container, "SECURE_PASSWORD").lower() in _YES
    if is_secure and password and has_password and has_password.where != ENVIRONMENT:
        translation.add(Entry("default_pass", password, ENVIRONMENT))
        has_password = None
    if has_password and (user or not name):
        if user and name not in ("", user.value):
            translation.warn(f"RABBITMQ_USERNAME is ignored: the first user is {user.value}")
        return
    if not password and (user or name == _GUEST or container.environ.get("RABBITMQ_PASSWORD_FILE")):
        return
    _offer(translation, "default_user", name or _BITNAMI_USER)
    _offer(translation, "default_pass", password or _BITNAMI_PASSWORD)
    # Bitnami's later images keep the user local by default, and its earlier ones do not.
    is_remote = _variable(container, "MANAGEMENT_ALLOW_WEB_ACCESS").lower()
    is_local = is_remote not in _YES if is_remote else not (password or has_password)
    name = translation.entries["default_user"].value
    key = "loopback_users." + name.replace(".", "\\.")
    if (
        is_local
        and not translation.get("loopback_users")
        and (name == _GUEST or not translation.get(key))
    ):
        translation.add(Entry(key, "true", ENVIRONMENT))
        translation.warn(
            f"{name} can log in only inside this container: for other clients, set "
            "RABBITMQ_PASSWORD and RABBITMQ_MANAGEMENT_ALLOW_WEB_ACCESS=true"
        )


def _refuse_bitnamis_steps(container: Container, translation: Translation) -> None:
    """Report the commands that Bitnami's image would run at its first start."""
    steps = {"RABBITMQ_VHOSTS": "create these virtual hosts with load_definitions"}
    if _variable(container, "NODE_TYPE").startswith("queue"):
        steps["RABBITMQ_CLUSTER_NODE_NAME"] = (
            "this broker would join no cluster: see docs/CLUSTER.md"
        )
    for name, reason in steps.items():
        if container.environ.get(name):
            translation.report(Verdict.UNSAFE, reason, Entry(name, "", ENVIRONMENT))
    _refuse_scripts(container, translation)


def _scripts(container: Container) -> list[Path]:
    return sorted((container.root / "docker-entrypoint-initdb.d").rglob("*.sh"))


def _refuse_scripts(container: Container, translation: Translation) -> None:
    for script in _scripts(container):
        reason = "Bitnami's image runs this script, and this one does not: use load_definitions"
        translation.report(Verdict.UNSAFE, reason, Entry(script.name, "", str(script)))


def check_bitnamis_files(container: Container, translation: Translation) -> None:
    """Report the definitions and scripts that Bitnami's image reads, and the standard one not."""
    file = _definitions_file(container)
    is_loaded = _variable(container, "LOAD_DEFINITIONS").lower() in _YES and os.path.isfile(file)
    if is_loaded and not container.environ.get("AMQBROKER_DEFINITIONS_FILE"):
        reason = "Bitnami's image loads it"
        translation.report(Verdict.UNSAFE, reason, Entry(file.name, "", str(file)))
    if is_loaded or _bitnami_signs(container):
        _refuse_scripts(container, translation)


def check_implicit_definitions(container: Container, translation: Translation) -> None:
    """Report a definitions file that the official image loaded unasked before RabbitMQ 3.9.

    Later images ignore it, so the deployment must say which it means.
    """
    file = container.etc / "definitions.json"
    is_settled = translation.find(IMPORT_SOURCE_KEYS) or container.environ.get(
        "AMQBROKER_DEFINITIONS_FILE"
    )
    # Those images added it only to a configuration that they wrote.
    has_own_file = any(
        os.path.isfile(container.etc / x) for x in ("rabbitmq.conf", "rabbitmq.config")
    )
    has_variables = any(each.where == ENVIRONMENT for each in translation.find("default_\\w+"))
    if os.path.isfile(file) and not is_settled and (has_variables or not has_own_file):
        reason = (
            f"if you replace RabbitMQ 3.9 or later, which ignores it, add {file.name} to {ACCEPT}. "
            "Earlier images load it, and create no default user: to do so, set "
            f"AMQBROKER_DEFINITIONS_FILE={file}"
        )
        translation.report(Verdict.UNSAFE, reason, Entry(file.name, "", str(file)))


def check_remaining_variables(container: Container, translation: Translation) -> None:
    """Report the variables that are not obeyed, unless other settings cover their subject.

    They forbid the start only if ignoring them would turn off TLS or LDAP, or leave the default
    password.
    """
    has_password = translation.get("default_pass") or "definitions.file" in translation.settings
    protected = ["ssl_options", "management.ssl"]
    protected += (
        ["auth_backends"] if _bitnami_signs(container) or _variable(container, "USERNAME") else []
    )
    protected += [] if has_password else ["default_pass", "load_definitions", "auth_backends"]
    is_script = container.environ.get("RABBITMQ_USER") and not translation.get("default_user")
    for pattern, key in _SUBJECTS.items():
        if translation.find(f"{key} {key}.**") or (is_script and key == "default_pass"):
            continue
        advice = f"{key} in rabbitmq.conf"
        if key.startswith("default_"):
            advice = "RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS"
        verdict = Verdict.UNSAFE if key in protected else Verdict.WARNING
        for name, value in container.environ.items():
            if re.fullmatch(f"RABBITMQ_({pattern})", name) and value not in _DEFAULT_VALUES:
                reason = f"RabbitMQ's official image does not read this variable: set {advice}"
                translation.report(verdict, reason, Entry(name, "", ENVIRONMENT))


def confine_unwanted_guest(container: Container, translation: Translation) -> None:
    """Keep guest local if the deployment shows any sign of another login, and does not name guest.

    Even with another default user, guest may exist from an earlier start.
    """
    user, environ = translation.get("default_user"), container.environ
    # Definitions create guest only if they have that user.
    if "definitions.file" in translation.settings:
        return
    local = translation.settings["loopback_users"].value
    assert isinstance(local, list), local
    is_named = user.value == _GUEST if user else translation.get("default_pass")
    if _GUEST in local or is_named or environ.get("RABBITMQ_USERNAME") == _GUEST:
        return
    signs = _bitnami_signs(container)
    if "RABBITMQ_PASSWORD" not in container.accepted_keys():
        signs += [x for x in environ if _LOGIN.fullmatch(x) and environ[x] not in ("", _GUEST)]
    backends = translation.find("auth_backends.** auth_cache.cached_backend(.authn)?")
    signs += [
        f"{each.key} = {each.value}"
        for each in backends
        if not each.key.endswith("authz") and not each.value.endswith(("internal", "cache"))
    ]
    if user or signs:
        local.append(_GUEST)
    if signs and not user:
        say(
            f"{_GUEST} can log in only inside this container, because {signs[0]} suggests another "
            f"login: set RABBITMQ_DEFAULT_USER (which may be {_GUEST}) and RABBITMQ_DEFAULT_PASS"
        )
    elif user and has_data(container.data_dir()):
        say(
            f"if {_GUEST} exists from an earlier start, it can log in only inside this container, "
            f"because the default user is {user.value}: AMQBROKER_LOOPBACK_USERS=[] admits it"
        )
