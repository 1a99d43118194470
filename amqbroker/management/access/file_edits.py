"""The rule for the users and virtual hosts in a cluster's files: each edit applies once.

An *edit* is the difference in one field between a node's file and what that node last read from it.
A file that has not changed therefore changes nothing, whatever `ctl` has done in the meantime.

The same edit reaches the nodes at different times. The cluster therefore keeps the *history* of
each field, and each node its *position* in it. An edit is a repetition if its value is the latest,
or lies ahead of the node's position. For example, node a reloads a file with the new user ann, and
an operator deletes ann. When node b gets that file, ann stays deleted.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from typing import Any, Final

from amqbroker.auth.users import NO_LIMIT
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.apply import apply_definition
from amqbroker.core.definitions.decoding import read_user, read_vhost
from amqbroker.core.topology.deletion_intents import INTENTS_FIELD
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.registry import DELAYED
from amqbroker.management.access.users import delete_user
from amqbroker.management.access.vhosts import delete_vhost
from amqbroker.releases import PROTECTION_FIELD
from amqbroker.wire.tables import decode_table

USER: Final = "user"
VHOST: Final = "virtual host"
PASSWORD: Final = "password_hash"
# The values of the fields that `flatten` omits.
_EMPTY: Final = {
    PASSWORD: None,
    **dict.fromkeys(("max_connections", "max_channels", "max_queues"), NO_LIMIT),
}

# (kind, name) stands for an object's existence. A longer path leads into its stored table, such as
# ("user", "ann", "permissions", "/").
type Path = tuple[str, ...]
# In edits, None removes a field or an object.
type Fields = dict[Path, object]
# For each field's digest, the number of values in its history that a node has passed.
type Positions = dict[str, int]


def flatten(definitions: Mapping[bytes, bytes]) -> Fields:
    """Return the fields of encoded users and virtual hosts."""
    found: Fields = {}
    for key, value in definitions.items():
        reader = encoding.KeyReader(key)
        subject = (USER if reader.kind == encoding.USER_KIND else VHOST, reader.name())
        found[subject] = True
        for name, item in decode_table(value, 0).items():
            if name not in (INTENTS_FIELD, encoding.REQUIRED_RELEASE_FIELD, PROTECTION_FIELD):
                found.update(_leaves((*subject, name), item))
    return found


def _leaves(path: Path, value: object) -> Iterator[tuple[Path, object]]:
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _leaves((*path, name), item)
    elif value not in (None, NO_LIMIT):
        yield path, value


def from_pairs(pairs: Any) -> Fields:
    """Restore fields from the JSON form of their items."""
    return {tuple(path): value for path, value in pairs}


def edits_between(old: Fields, new: Fields) -> Fields:
    """Return the edits that turn `old` into `new`."""
    return {path: new.get(path) for path in new | old if old.get(path) != new.get(path)}


def differences(broker: Broker, file: Fields) -> list[str]:
    """Describe where a file and the cluster disagree, apart from objects that `ctl` has created."""
    lines = []
    for subject, fields in _by_subject(file).items():
        if not (stored := _stored(broker, subject)):
            lines.append(f"{_label(subject)} is in the file, but not in the cluster")
        elif paths := edits_between(stored, fields):
            lines.append(f"{_label(subject)} differs from the file in: {_field_names(paths)}")
    # This node cannot tell a file that is out of date from one with a removal.
    history, exists = _history(broker), _digest(value=True)
    return lines + [
        f"user '{name}' is not in the file, but keeps access, because another node's file has "
        "added it: reload all nodes, or run `amqbroker ctl delete_user`"
        for name in broker.users.users
        if (USER, name) not in file and exists in history.get(_digest((USER, name)), [])[-1:]
    ]


def apply_edits(broker: Broker, edits: Fields, positions: Positions) -> tuple[list[str], list[str]]:
    """Apply a node's edits on the controller. Describe the changes, and the objects that stay."""
    fresh = _remember(broker, edits, positions)
    applied, kept = [], []
    by_subject = _by_subject(edits)
    # Virtual hosts are created before their permissions, and removed after them.
    for subject in sorted(by_subject, key=lambda each: _rank(each, edits)):
        fields, before = by_subject[subject], _stored(broker, subject)
        if fields.get(subject, True) is None:
            if before and (reason := _remove(broker, subject, is_fresh=subject in fresh)):
                kept.append(f"{_label(subject)} is not in the file, but is kept: {reason}")
            elif before:
                applied.append(f"deleted {_label(subject)}")
        elif before:
            _store(
                broker, subject, before | {p: value for p, value in fields.items() if p in fresh}
            )
            if paths := edits_between(before, _stored(broker, subject)):
                applied.append(f"changed {_label(subject)}: {_field_names(paths)}")
        elif subject in fresh:
            _store(broker, subject, fields)
            applied.append(f"created {_label(subject)}")
    return applied, kept


def replace_hash(broker: Broker, name: str, old: str, new: str) -> None:
    """Store another hash of the same password, unless the password has changed meanwhile."""
    stored = _stored(broker, (USER, name))
    if stored.get((USER, name, PASSWORD)) == old:
        _store(broker, (USER, name), stored | {(USER, name, PASSWORD): new})


def _rank(subject: Path, edits: Fields) -> int:
    return 1 if subject[0] == USER else 0 if edits.get(subject, True) else 2


def advance(broker: Broker, file: Fields, positions: Positions) -> Positions:
    """Return a node's positions after it has read a file and had its edits applied."""
    values = {_digest(path): value for path, value in file.items()}
    return {
        key: _position_of(values.get(key), past, positions.get(key, 0)) or positions.get(key, 0)
        for key, past in _history(broker).items()
    }


def _position_of(value: object, past: list[str], position: int) -> int:
    """Return the position to which a value takes a node, or 0 if the value is a new edit."""
    digest = _digest(value)
    if digest in past[-1:]:
        return len(past)
    return past.index(digest, position) + 1 if digest in past[position:] else 0


def _remember(broker: Broker, edits: Fields, positions: Positions) -> Fields:
    """Add the edits that are no repetition to the history, and return them."""
    history, fresh = _history(broker), {}
    for path, value in edits.items():
        past = history.setdefault(_digest(path), [])
        if not _position_of(value, past, positions.get(_digest(path), 0)):
            past.append(_digest(value))
            fresh[path] = value
    if fresh:
        key = encoding.global_parameter_key(encoding.FILE_EDITS_PARAMETER)
        apply_definition(
            broker, key, encoding.parameter_value(json.dumps(history)), is_transient=False
        )
    return fresh


def _history(broker: Broker) -> dict[str, list[str]]:
    return dict(json.loads(broker.global_parameters.get(encoding.FILE_EDITS_PARAMETER, "{}")))


def _digest(value: object) -> str:
    return sha256(json.dumps(value).encode()).hexdigest()[:16]


def _by_subject(fields: Fields) -> dict[Path, Fields]:
    found: dict[Path, Fields] = {}
    for path, value in fields.items():
        found.setdefault(path[:2], {})[path] = value
    return found


def _stored(broker: Broker, subject: Path) -> Fields:
    kind, name = subject
    if kind == USER and (user := broker.users.get(name)):
        return flatten({encoding.user_key(name): encoding.user_value(user)})
    if kind == VHOST and (vhost := broker.vhosts.get(name)):
        return flatten({encoding.vhost_key(name): encoding.vhost_value(vhost)})
    return {}


def _store(broker: Broker, subject: Path, fields: Fields) -> None:
    table: dict[str, Any] = {**_EMPTY, "permissions": {}, "topic_permissions": {}}
    for (_, _, *keys), value in fields.items():
        # A permission needs its virtual host, which `ctl` may have deleted.
        if keys and value is not None and (len(keys) == 1 or keys[1] in broker.vhosts):
            parent = table
            for each in keys[:-1]:
                parent = parent.setdefault(each, {})
            parent[keys[-1]] = value
    kind, name = subject
    if kind == USER:
        key, encoded = encoding.user_key(name), encoding.user_value(read_user(broker, name, table))
    else:
        vhost = VirtualHost(name, None)
        read_vhost(broker, vhost, table)
        # A file cannot state this.
        vhost.is_protected_from_deletion = broker.vhosts.get(name, vhost).is_protected_from_deletion
        key, encoded = encoding.vhost_key(name), encoding.vhost_value(vhost)
    apply_definition(broker, key, encoded, is_transient=False)


def _remove(broker: Broker, subject: Path, *, is_fresh: bool) -> str:
    """Delete an object, or return why it stays."""
    kind, name = subject
    if kind == VHOST:
        vhost, advice = broker.vhosts[name], "`amqbroker ctl delete_vhost` deletes it"
        if vhost.is_protected_from_deletion:
            return "it is protected from deletion"
        has_delays = any(each.type_name == DELAYED for each in vhost.exchanges.values())
        if vhost.queues or vhost.delay_queues or has_delays:
            return f"it may hold messages. {advice} with them"
        if any(name in user.permissions for user in broker.users.users.values()):
            return f"users have permissions in it. {advice}"
    if not is_fresh:
        return "another node's reload has already handled that edit"
    (delete_user if kind == USER else delete_vhost)(broker, name)
    return ""


def _label(subject: Path) -> str:
    return f"{subject[0]} '{subject[1]}'"


def _field_names(paths: Iterable[Path]) -> str:
    names = (
        "password" if name == PASSWORD else f"{name} in '{keys[0]}'" if keys else name
        for _, _, name, *keys in paths
    )
    return ", ".join(dict.fromkeys(names))
