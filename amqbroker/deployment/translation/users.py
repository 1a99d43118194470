"""Translates the users that exist at the first start, and the import of definitions."""

from typing import Final

from amqbroker.config import FirstStart
from amqbroker.deployment.translation.management import is_management_enabled
from amqbroker.deployment.translation.state import Entry, Translation, Verdict
from amqbroker.management.plugins import EVENT_PLUGIN

_FILE_KEYS: Final = "load_definitions management.load_definitions"
_IMPORT_KEYS: Final = f"{_FILE_KEYS} definitions.**"
# The keys that name a file or a URL.
IMPORT_SOURCE_KEYS: Final = f"{_FILE_KEYS} definitions.local.path definitions.https.url"
_LOCAL_IMPORTS: Final = (
    "local_filesystem",
    "local",
    "rabbit_definitions_import_local_filesystem",
    "rabbitmq_definitions_import_local_filesystem",
)
_DEFAULT_USER_KEYS: Final = (
    "default_(user|pass|vhost|user_tags) default_user_tags.* default_permissions.*"
)


def translate_users(translation: Translation, has_internal_logins: bool) -> None:
    """Translate the default user, the definitions, and the restrictions on users."""
    if plugin := (translation.plugins or {}).get(EVENT_PLUGIN):
        translation.set("auth.event_readers", "permitted", plugin)
    loopback_users = _translate_loopback_users(translation)
    # In RabbitMQ's place, the users are known to be RabbitMQ's, and the broker warns about guest.
    checks_logins = has_internal_logins and not translation.replaces_rabbitmq
    # Any of these keys stops RabbitMQ from creating the default user, even if it imports nothing.
    imports = translation.find(_IMPORT_KEYS)
    if not imports:
        _translate_default_user(translation, checks_logins, loopback_users)
        return
    reason = "the default user and virtual host are not created if definitions are configured"
    translation.report(Verdict.NO_EFFECT, reason, *translation.find(_DEFAULT_USER_KEYS))
    if not _translate_import(translation):
        _disable_default_user(translation, "RabbitMQ creates no default user here")
        translation.warn("no user can log in until you add one, or import RabbitMQ's definitions")
    elif checks_logins and FirstStart().user not in loopback_users:
        translation.warn(
            f"if the definitions file has the user {FirstStart().user!r}, it can log in from any "
            "host: remove it from the file, or check that its password is not the default"
        )


def _disable_default_user(translation: Translation, reason: str) -> None:
    comment = f"{reason}, so this user can do nothing."
    translation.set("first_start.password", "", comment=comment)
    translation.set("first_start.tags", [], comment=comment)
    translation.set("first_start.permissions", {}, comment=comment)


def _translate_loopback_users(translation: Translation) -> list[str]:
    none, entries = translation.get("loopback_users"), translation.find("loopback_users.*")
    translation.choice(none, ("none",), "none")
    for entry in entries:
        if entry.value not in ("true", "false"):
            reason = "RabbitMQ treats every value other than true as false"
            translation.report(Verdict.WARNING, reason, entry)
    # The keys replace the default list, so that one key for another user releases guest.
    names = [entry.word(-1) for entry in entries if entry.value == "true" and none is None]
    if not (none or entries):
        names = [FirstStart().user]
    if none or entries or translation.replaces_rabbitmq:
        # An explicit default would override RABBITMQ_DEFAULT_USER=guest.
        translation.set("loopback_users", names, none, *entries)
    return names


def _translate_default_user(
    translation: Translation, checks_logins: bool, loopback_users: list[str]
) -> None:
    user, password = translation.get("default_user"), translation.get("default_pass")
    translation.copy("first_start.user", user)
    translation.copy("first_start.password", password)
    translation.copy("first_start.vhost", translation.get("default_vhost"))
    if tags := translation.find("default_user_tags default_user_tags.*"):
        names = [each.word(-1) for each in tags if "." in each.key and translation.boolean(each)]
        translation.set("first_start.tags", names, *tags)
    _translate_default_permissions(translation)
    name = translation.text(user, FirstStart().user)
    if not checks_logins or name in loopback_users:
        return
    well_known = FirstStart().password
    if translation.text(password, well_known) == well_known:
        # The files do not prove that RabbitMQ has this login. The official container image allows
        # guest from any host, and replaces that user according to its environment.
        _disable_default_user(translation, f"Anyone could log in with the password {well_known!r}")
        translation.warn(
            f"the user {name!r} gets no password and no rights, because anyone could log in from "
            f"any host with the password {well_known!r}. `amqbroker ctl migrate` imports the users "
            "that RabbitMQ has; otherwise, edit first_start in the result"
        )
    else:
        translation.warn(
            f"the first start creates the user {name!r}, who can log in from any host with this "
            "file's password. If you have deleted that user in RabbitMQ, delete it here too"
        )


def _translate_default_permissions(translation: Translation) -> None:
    entries = translation.find("default_permissions.(configure|read|write)")
    patterns = {entry.word(-1): translation.text(entry) for entry in entries}
    if len(patterns) == 3:
        # RabbitMQ lists the keys as configure, read, write, and applies the list in another order.
        applied = {**patterns, "write": patterns["read"], "read": patterns["write"]}
        translation.set("first_start.permissions", applied, *entries)
        if applied != patterns:
            reason = "RabbitMQ swaps default_permissions.read and .write, and so does the result"
            translation.report(Verdict.WARNING, reason, entries[-1])
    else:
        reason = "configure, read and write must be set together"
        translation.report(Verdict.INVALID, reason, *entries)


def _translate_import(translation: Translation) -> bool:
    """Translate the source of the definitions, and return whether there is a file to import."""
    backend = translation.get("definitions.import_backend")
    local = translation.get("definitions.local.path")
    files: list[Entry] = []
    if backend and backend.value not in _LOCAL_IMPORTS:
        reason = "definitions are imported only from a file: set definitions.file"
        translation.report(Verdict.UNSUPPORTED, reason, *translation.find("definitions.**"))
    elif local:
        files.append(local)
    files += translation.find("load_definitions")
    if is_management_enabled(translation):
        files += translation.find("management.load_definitions")
    if files:
        same = [entry for entry in files if entry.value == files[0].value]
        reason = "only one file or directory is imported: put all files into one directory"
        translation.report(Verdict.UNSUPPORTED, reason, *(e for e in files if e not in same))
        path = translation.text(files[0])
        translation.set("definitions.file", path, *same, backend if local in same else None)
        if not translation.replaces_rabbitmq:
            _leave_out_links(translation)
        if once := translation.get("definitions.skip_if_unchanged"):
            translation.set("definitions.skip_if_unchanged", translation.boolean(once), once)
    unused = "definitions.(skip_if_unchanged|import_backend) definitions.(hashing|https|tls).**"
    reason = "definitions.file is the only source"
    translation.report(Verdict.NO_EFFECT, reason, *translation.unhandled(unused))
    return bool(files)


def _leave_out_links(translation: Translation) -> None:
    comment = "The file's shovels and upstreams would compete with RabbitMQ's for messages."
    translation.set("definitions.import_links", False, comment=comment)
    translation.warn(
        "shovels and federation upstreams in the definitions file are skipped. `amqbroker ctl "
        "migrate` moves them; otherwise, set definitions.import_links once RabbitMQ has stopped"
    )
