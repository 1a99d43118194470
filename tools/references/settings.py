"""The reference of settings: types from the model, and defaults and texts from the sample file."""

import re
import textwrap
from importlib.resources import files
from itertools import takewhile

import yaml
from msgspec import inspect

from amqbroker.config.changes import SETTINGS_NEEDING_RESTART
from amqbroker.config.model import Amount, Config, Listener, struct_type_info
from tools.references.markup import codes, fenced, link, prose, table

INTRODUCTION = """\
# Settings

Settings come from a YAML file (`amqbroker --config FILE`), which needs only those that you change.
`amqbroker sample-config` prints all of them, and `amqbroker check-config FILE` checks a file. A
[reload](../CHANGING.md#reload) applies a change, unless the setting needs a restart.
The file has [limits](FILES.md#limits) on its size, nesting and aliases.
"""
SAMPLE = files("amqbroker.config").joinpath("sample.yaml").read_text("utf-8")
LINES = SAMPLE.splitlines()
TYPE_NAMES = {
    inspect.BoolType: "boolean",
    inspect.StrType: "string",
    inspect.NoneType: "null",
    inspect.DictType: "mapping",
}


def render():
    root, config = yaml.compose(SAMPLE), struct_type_info(Config)
    yield INTRODUCTION
    # The first two paragraphs of the header introduce the sample file itself.
    yield from list(_blocks(_comment_above(LINES.index(""))))[2:]
    yield ", ".join(link(key.value) for key, _ in root.value)
    for path, comment, node, kind in _entries(root, config, ""):
        if _is_section(node):
            yield from _section(path, comment, node, kind)
        else:
            yield f"## {path}"
            yield f"Values: {_values(kind)}. Default: `{_default(node)}`.{_restart(path)}"
            yield from _blocks(comment)


def _entries(section, struct, prefix):
    """Yield the path, comment lines, YAML node and type of each key of a section."""
    kinds = {field.name: field.type for field in struct.fields}
    assert kinds.keys() == {key.value for key, _ in section.value}, f"{prefix}* is incomplete"
    for key, node in section.value:
        yield prefix + key.value, _comment_above(key.start_mark.line), node, kinds[key.value]


def _is_section(node):
    return isinstance(node, yaml.MappingNode) and bool(node.value)


def _section(path, comment, section, struct):
    entries = list(_entries(section, struct, f"{path}."))
    yield f"{'###' if '.' in path else '##'} {path}"
    yield from _blocks(comment)
    yield table(
        ("setting", "default", "description"),
        [_row(*entry) for entry in entries if not _is_section(entry[2])],
    )
    for entry in entries:
        if _is_section(entry[2]):
            yield from _section(*entry)


def _row(path, comment, node, kind):
    assert comment, f"{path} has no comment in the sample file"
    description = " ".join(_blocks(comment))
    return (
        f"`{path}`",
        f"`{_default(node)}`",
        f"{description} <br>Values: {_values(kind)}.{_restart(path)}",
    )


def _restart(path):
    return " **Needs a restart.**" if path in SETTINGS_NEEDING_RESTART else ""


def _comment_above(line):
    above = takewhile(lambda each: each.lstrip().startswith("#"), reversed(LINES[:line]))
    return [each.lstrip()[2:] for each in above][::-1]


def _blocks(comment):
    """Yield the paragraphs and the indented examples of a comment."""
    for block in "\n".join(comment).split("\n\n"):
        if block.startswith(" "):
            yield fenced(textwrap.dedent(block), "yaml")
        else:
            yield re.sub(r"docs/((?:\w+/)?(\w+\.md)[#\w-]*)", r"[\2](../\1)", prose(block))


def _default(node):
    if isinstance(node, yaml.SequenceNode):
        return f"[{', '.join(map(_default, node.value))}]"
    return SAMPLE[node.start_mark.index : node.end_mark.index]


def _values(kind, marks=()):
    match kind:
        case inspect.Metadata():
            return _values(kind.type, kind.extra)
        case inspect.IntType() if "size" in marks:
            return f"{_size(kind.ge)} to {_size(kind.le)}"
        case inspect.IntType():
            return f"{kind.ge:,} to {kind.le:,}"
        case inspect.LiteralType():
            return codes(sorted(kind.values))
        case inspect.UnionType():
            return " or ".join(map(_values, kind.types))
        case inspect.VarTupleType():
            return f"list ({_values(kind.item_type)})"
        case inspect.StructType() if issubclass(kind.cls, Listener):
            return "address"
        case inspect.StructType():
            return "size or fraction" if kind.cls is Amount else "mapping"
    return "path" if "path" in marks else TYPE_NAMES[type(kind)]


def _size(count):
    for power, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if count and count % (1 << power) == 0:
            return f"{count >> power}{unit}"
    return str(count)
