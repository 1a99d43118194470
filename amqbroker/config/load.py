"""Makes a `Config` of a text, or finds all its problems at once.

Later sources win: the defaults, `AMQBROKER_DEFAULT_` and RabbitMQ's variables, the file, the
environment (`AMQBROKER_<SECTION>_<KEY>`), the options.

The types in `model` drive everything: which keys there are, what a value may be, what an
environment variable is called. What a type cannot say (regular expressions, names used twice) is
checked at the end of this module.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from msgspec import inspect, structs

from amqbroker.config.addresses import overlap, parse_listener
from amqbroker.config.clusters import cluster_problems
from amqbroker.config.environment import DEFAULT_PREFIX, from_environment, from_rabbitmq
from amqbroker.config.hashes import check_hash
from amqbroker.config.model import (
    DEFAULT_VHOST,
    EXTERNAL,
    PATH,
    SHARE_MAX,
    SIZE,
    Amount,
    Config,
    Listener,
    ListenerTable,
    Permission,
    TlsListener,
    TopicPermission,
    User,
    shape_of,
)
from amqbroker.config.sizes import share, size_with_unit, whole_number
from amqbroker.config.text import text_of, without_fences
from amqbroker.config.tree import (
    ConfigError,
    Leaf,
    Problem,
    Sequence,
    Table,
    Tree,
    from_options,
    merged,
)
from amqbroker.patterns import Pattern, PatternError
from amqbroker.spelling import did_you_mean

# A pebibyte is more than any machine of ours has.
AMOUNT_BYTES_MAX: Final = 1 << 50
# Fewer bytes are a share, a percentage or a number of megabytes that somebody wrote without saying
# so: `free_limit: 2`.
AMOUNT_BYTES_MIN: Final = 1_000_000
# Its line in a file that is no YAML.
_DATA_DIR_LINE: Final = re.compile(r"^data_dir:.*", re.MULTILINE)
_NOT_BOTH: Final = "either password or password_hash is needed, not both"


def load(
    text: str = "",
    source: str = "",
    environ: Mapping[str, str] | None = None,
    options: Mapping[str, object] | None = None,
) -> Config:
    """The configuration of a file's text, of environment variables and of options.

    `source` names the file in messages. `options` is shaped like the file: `{"log": {"level":
    "debug"}}`. Paths may begin with `~`, which is the HOME of `environ`. Raises ConfigError, which
    carries every problem found.
    """
    problems: list[Problem] = []
    environ = environ or {}
    tree = _tree(text, source, environ, options or {}, problems)
    checker = _Checker(problems, environ.get("HOME", ""))
    config = checker.value(shape_of(Config), tree, "")
    if isinstance(config, Config):
        checker.check_names(config, tree)
    if problems or not isinstance(config, Config):
        raise ConfigError(problems)
    return config


def data_dir_of(
    octets: bytes, source: str, environ: Mapping[str, str], options: Mapping[str, object]
) -> str:
    """The data folder that a configuration names, or nothing.

    Whatever else is wrong with it, down to its YAML and its encoding, hides no broker from those
    who look for it. Raises ConfigError if the folder's name itself is no good.
    """
    text = octets.decode("utf-8", "replace")
    with suppress(ValueError):
        text = text_of(octets)
    broken: list[Problem] = []
    if text and _from_yaml(text, source, broken) is None and broken:
        text = "".join(_DATA_DIR_LINE.findall(text)[:1])
    tree = _tree(text, source, environ, options, [])
    alone = Table(source)
    if isinstance(tree, Table) and "data_dir" in tree.items:
        alone.put("data_dir", tree.key_where["data_dir"], tree.items["data_dir"])
    problems: list[Problem] = []
    checker = _Checker(problems, environ.get("HOME", ""))
    config = checker.value(shape_of(Config), alone, "")
    if not isinstance(config, Config):
        raise ConfigError(problems)
    return config.data_dir


def with_data_dir(config: Config, folder: str) -> Config:
    """The same configuration with this data folder."""
    return structs.replace(config, data_dir=folder)


def where_of(
    path: tuple[str, ...],
    text: str,
    source: str,
    environ: Mapping[str, str],
    options: Mapping[str, object],
) -> str:
    """The place where a setting was written: the file's line, the variable or the option. Some
    problems show only when the setting is used."""
    return _where(_tree(text, source, environ, options, []), *path)


def _tree(
    text: str,
    source: str,
    environ: Mapping[str, str],
    options: Mapping[str, object],
    problems: list[Problem],
) -> Tree:
    tree: Tree = _from_yaml(text, source, problems) or Table(source)
    tree = merged(from_rabbitmq(environ, tree.where), tree)
    tree = merged(from_environment(environ, problems, DEFAULT_PREFIX, tree.where), tree)
    tree = merged(tree, from_environment(environ, problems))
    return merged(tree, from_options(options, "option")) if options else tree


def _from_yaml(text: str, source: str, problems: list[Problem]) -> Tree | None:
    if not text:
        return None
    # Most brokers need no YAML parser.
    from amqbroker.config.yaml_tree import from_yaml

    return from_yaml(without_fences(text), source, problems)


class _Checker:
    """Turns a tree into the values of a type, and collects what does not fit.

    A value that does not fit becomes None; its problem is in the list, so nobody uses it.
    """

    def __init__(self, problems: list[Problem], home: str) -> None:
        self._problems = problems
        self._home = home

    def value(self, kind: inspect.Type, tree: Tree, path: str) -> object:
        """The value of `tree` as `kind`; `path` is its name in messages."""
        extra: Mapping[str, object] = {}
        if isinstance(kind, inspect.Metadata):
            extra = kind.extra or {}
            kind = kind.type
        if isinstance(kind, inspect.StructType):
            if issubclass(kind.cls, Listener):
                return self._listener(kind.cls, tree, path)
            if issubclass(kind.cls, Amount):
                return self._amount(extra[SHARE_MAX], tree, path)
            return self._struct(kind, tree, path)
        if isinstance(kind, inspect.VarTupleType):
            return self._tuple(kind, tree, path)
        if isinstance(kind, inspect.DictType):
            return self._mapping(kind, tree, path)
        if isinstance(kind, inspect.IntType):
            return self._integer(kind, extra == SIZE, tree, path)
        if isinstance(kind, inspect.LiteralType):
            return self._choice(kind, tree, path)
        return self._text(kind, extra == PATH, tree, path)

    def _struct(self, kind: inspect.StructType, tree: Tree, path: str) -> object:
        fields = {item.name: item for item in kind.fields}
        if _is_nothing(tree):
            tree = Table(tree.where)
        if not isinstance(tree, Table):
            self._wrong(tree, path, f"a table with the keys {', '.join(fields)} is needed")
            return None
        count = len(self._problems)
        values: dict[str, object] = {}
        for key, item in tree.items.items():
            if not path and key.startswith("x-"):
                continue  # a place for YAML anchors, as in Compose files
            if key in fields and fields[key].default == "" and _is_nothing(item):
                values[key] = ""
            elif key in fields:
                values[key] = self.value(fields[key].type, item, f"{path}.{key}" if path else key)
            else:
                self._unknown_key(key, tree.key_where[key], path, list(fields))
        for name, item_field in fields.items():
            if item_field.required and name not in values:
                self._add(tree.where, path, f"the key {name!r} is missing")
        if len(self._problems) > count:
            return None
        made: object = kind.cls(**values)
        if isinstance(made, User):
            self._check_user(made, tree, path)
        elif isinstance(made, Permission | TopicPermission):
            self._check_permission(made, tree, path)
        return made

    def _tuple(self, kind: inspect.VarTupleType, tree: Tree, path: str) -> object:
        if _is_nothing(tree):
            return ()  # `users:` with nothing below it
        if not isinstance(tree, Sequence):
            self._wrong(
                tree, path, "a list ([one, two], or one item a line behind a dash) is needed"
            )
            return None
        return tuple(
            self.value(kind.item_type, item, f"{path}[{i}]") for i, item in enumerate(tree.items)
        )

    def _mapping(self, kind: inspect.DictType, tree: Tree, path: str) -> object:
        if _is_nothing(tree):
            return {}
        if not isinstance(tree, Table):
            self._wrong(tree, path, "a table (one `name: value` a line) is needed")
            return None
        return {
            key: self.value(kind.value_type, item, f"{path}[{key!r}]")
            for key, item in tree.items.items()
        }

    def _integer(self, kind: inspect.IntType, is_size: bool, tree: Tree, path: str) -> object:
        low, high = kind.ge, kind.le
        assert low is not None, path
        assert high is not None, path
        unit = " (bytes, or a size such as 64MiB)" if is_size else ""
        needed = f"a whole number from {low} to {high}{unit} is needed"
        value = _integer_of(tree, is_size) if isinstance(tree, Leaf) else None
        if value is None or not low <= value <= high:
            self._wrong(tree, path, needed)
            return None
        return value

    def _amount(self, share_max: object, tree: Tree, path: str) -> object:
        assert isinstance(share_max, int), path
        hint = ""
        if isinstance(tree, Leaf):
            number = _integer_of(tree, is_size=False)
            size = _integer_of(tree, is_size=True)
            if number is not None and 0 < number < AMOUNT_BYTES_MIN:
                hint = f": that would be {number} bytes"
            elif size is not None and 0 <= size <= AMOUNT_BYTES_MAX:
                return Amount(size)
            part = _share_of(tree)
            if part is not None and part <= share_max:
                return Amount(share=part)
        self._wrong(
            tree,
            path,
            "bytes, a size such as 512MiB, or a share of the machine's memory "
            f"from 0.0 to {share_max}.0 is needed",
            hint,
        )
        return None

    def _choice(self, kind: inspect.LiteralType, tree: Tree, path: str) -> object:
        words = [str(word) for word in kind.values]
        text = tree.text if isinstance(tree, Leaf) else None
        for word in words:
            if text is not None and text.lower() == word.lower():
                return word
        hint = did_you_mean(text or "", words)
        self._wrong(tree, path, f"one of {', '.join(words)} is needed", hint)
        return None

    def _text(self, kind: inspect.Type, is_path: bool, tree: Tree, path: str) -> object:
        if isinstance(tree, Leaf):
            if tree.text is not None:
                return self._path(tree.text, tree, path) if is_path else tree.text
            if tree.value is None and isinstance(kind, inspect.UnionType):
                return None
        self._wrong(tree, path, "a text is needed")
        return None

    def _path(self, text: str, tree: Tree, path: str) -> str:
        if text != "~" and not text.startswith("~/"):
            return text
        if not self._home:
            self._wrong(tree, path, "a path without ~ is needed, as HOME is not set")
        return self._home + text[1:]

    def _listener(self, kind: type[Listener], tree: Tree, path: str) -> object:
        made = ListenerTable("")
        if isinstance(tree, Table) and kind in (Listener, TlsListener):
            shape = shape_of(ListenerTable)
            assert isinstance(shape, inspect.StructType), shape
            table = self._struct(shape, tree, path)
            if not isinstance(table, ListenerTable):
                return None
            made, tree, path = table, tree.items["address"], f"{path}.address"
        text = tree.text if isinstance(tree, Leaf) else None
        port = kind("").port
        listener = parse_listener(text, port) if text is not None else None
        if listener is None:
            examples = f"127.0.0.1:{port}, 0.0.0.0:{port} or [::1]:{port}"
            self._wrong(tree, path, f"host:port (such as {examples}) is needed")
            return None
        return kind(listener.host, listener.port, made.mechanisms)

    def _check_user(self, user: User, table: Table, path: str) -> None:
        if user.password is not None and user.password_hash is not None:
            self._add(table.where, path, _NOT_BOTH)
        elif user.password_hash is not None:
            try:
                check_hash(user.password_hash)
            except ValueError as error:
                where = table.key_where["password_hash"]
                self._add(where, f"{path}.password_hash", str(error))

    def _check_permission(
        self, permission: Permission | TopicPermission, table: Table, path: str
    ) -> None:
        for key in table.items:
            try:
                Pattern(str(getattr(permission, key)))
            except PatternError as error:
                self._add(
                    table.key_where[key], f"{path}.{key}", f"not a regular expression: {error}"
                )

    def check_names(self, config: Config, tree: Tree) -> None:
        """Names that must be unique, and names that must be known."""
        vhosts = [vhost.name for vhost in config.vhosts]
        self._check_unique("vhosts", vhosts, tree)
        first = config.first_start.vhost
        if vhosts and first not in (*vhosts, DEFAULT_VHOST):
            where = _where(tree, "first_start", "vhost")
            self._add(where, "first_start.vhost", f"vhosts does not name {first!r}")
        vhosts = vhosts or [first]
        self._check_unique("users", [user.name for user in config.users], tree)
        self._check_listeners(config, tree)
        if config.tls_listeners:
            self._check_tls(config, tree)
        elif config.management.tls_listeners and not config.tls.certificate:
            self._add(
                _where(tree, "management", "tls_listeners"),
                "tls.certificate",
                "management.tls_listeners need the name of a PEM file with a certificate",
            )
        for key, text in cluster_problems(config):
            self._add(_where(tree, "cluster", *key.split(".")), f"cluster.{key}", text)
        for i, user in enumerate(config.users):
            if user.password is None and user.password_hash is None and not _by_certificate(config):
                self._add(_where(tree, "users", i), f"users[{i}]", _NOT_BOTH)
            for key in ("permissions", "topic_permissions"):
                for vhost in getattr(user, key):
                    if vhost not in vhosts:
                        self._add(
                            _where(tree, "users", i, key, vhost),
                            f"users[{i}].{key}",
                            f"there is no virtual host {vhost!r}{did_you_mean(vhost, vhosts)}",
                        )

    def _check_listeners(self, config: Config, tree: Tree) -> None:
        before: list[Listener] = []
        for key in ("listeners", "tls_listeners"):
            for i, item in enumerate(getattr(config, key)):
                met = next((other for other in before if overlap(item, other)), None)
                if met is not None:
                    text = f"{str(item)!r} is there twice"
                    if str(item) != str(met):
                        text = f"{str(item)!r} and {str(met)!r} overlap: leave one of them out"
                    self._add(_where(tree, key, i), f"{key}[{i}]", text)
                before.append(item)
        for i, plain_item in enumerate(config.listeners):
            if EXTERNAL in plain_item.mechanisms:
                self._add(
                    _where(tree, "listeners", i, "mechanisms"),
                    f"listeners[{i}].mechanisms",
                    "EXTERNAL goes by a client's certificate: it is only for tls_listeners",
                )

    def _check_tls(self, config: Config, tree: Tree) -> None:
        tls = config.tls
        if not tls.certificate:
            self._add(
                _where(tree, "tls", "certificate"),
                "tls.certificate",
                "tls_listeners need the name of a PEM file with the broker's certificate",
            )
        if tls.client_certificates != "none" and not tls.ca_certificates:
            self._add(
                _where(tree, "tls", "client_certificates"),
                "tls.ca_certificates",
                "the name of a PEM file is needed, with the authorities of client certificates",
            )
        for i, item in enumerate(config.tls_listeners):
            mechanisms = item.mechanisms or tls.mechanisms
            path, where = "tls.mechanisms", _where(tree, "tls", "mechanisms")
            if item.mechanisms:
                path = f"tls_listeners[{i}].mechanisms"
                where = _where(tree, "tls_listeners", i, "mechanisms")
            if not mechanisms:
                self._add(where, path, "without a mechanism nobody can log in")
            elif EXTERNAL in mechanisms and tls.client_certificates == "none":
                self._add(
                    where,
                    path,
                    "EXTERNAL goes by a client's certificate: "
                    "tls.client_certificates: optional (or required) is needed",
                )
            elif set(mechanisms) == {EXTERNAL} and tls.client_certificates != "required":
                self._add(
                    where,
                    path,
                    "EXTERNAL alone shuts out clients without a certificate: "
                    "tls.client_certificates: required is needed",
                )

    def _check_unique(self, key: str, names: list[str], tree: Tree) -> None:
        for i, name in enumerate(names):
            if name in names[:i]:
                self._add(_where(tree, key, i), f"{key}[{i}]", f"{name!r} is there twice")

    def _unknown_key(self, key: str, where: str, path: str, known: list[str]) -> None:
        hint = did_you_mean(key, known) or f"; the keys here are {', '.join(known)}"
        self._add(where, path, f"unknown key {key!r}{hint}")

    def _wrong(self, tree: Tree, path: str, needed: str, hint: str = "") -> None:
        self._add(tree.where, path, f"{needed}, not {_shown(tree)}{hint}")

    def _add(self, where: str, path: str, text: str) -> None:
        self._problems.append(Problem(where, f"{path}: {text}" if path else text))


def _by_certificate(config: Config) -> bool:
    """Whether anybody can log in without a password."""
    return any(
        EXTERNAL in (item.mechanisms or config.tls.mechanisms) for item in config.tls_listeners
    )


def _is_nothing(tree: Tree) -> bool:
    """A key with nothing behind it, or with entries that are all comments."""
    return isinstance(tree, Leaf) and tree.value is None


def _integer_of(leaf: Leaf, is_size: bool) -> int | None:
    if leaf.text is None:
        value = leaf.value
        return value if isinstance(value, int) and not isinstance(value, bool) else None
    number = whole_number(leaf.text)
    return size_with_unit(leaf.text) if number is None and is_size else number


def _share_of(leaf: Leaf) -> float | None:
    if isinstance(leaf.value, float) and leaf.text is None:
        return leaf.value if leaf.value >= 0 else None
    return share(leaf.text) if leaf.text else None


def _shown(tree: Tree) -> str:
    if isinstance(tree, Sequence):
        return "a list"
    if isinstance(tree, Table):
        return "a table"
    if tree.value is None:
        return "nothing"
    return repr(tree.text if tree.text is not None else tree.value)


def _where(tree: Tree, *path: str | int) -> str:
    """The place where the value at `path` stands, or the nearest thing around it that was
    written."""
    where = tree.where
    for step in path:
        if isinstance(tree, Table) and isinstance(step, str) and step in tree.items:
            where, tree = tree.key_where[step], tree.items[step]
        elif isinstance(tree, Sequence) and isinstance(step, int) and step < len(tree.items):
            tree = tree.items[step]
            where = tree.where
        else:
            break
    return where
