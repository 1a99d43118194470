"""Builds the JSON objects of the HTTP API from the columns of a list command.

A `Kind` declares the fields of one kind of object, and the columns from which each is computed. A
request therefore reads only the columns of the fields that it selects. Objects are built in batches
(management/listings/listing.py), one field at a time, so that no interpreted code runs per object.
"""

import json
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from itertools import compress
from typing import Any, Final, final

import msgspec

from amqbroker.api.http import Item
from amqbroker.api.listings.columns import FieldTree, select_fields

# The value of a field that an object lacks.
ABSENT: Final[object] = msgspec.UNSET
# The number of different selections of fields whose classes are kept.
STRUCTS_MAX: Final = 128

_encoder: Final = msgspec.json.Encoder()


@final
class Computed:
    """A function of one object's values in some columns."""

    def __init__(self, function: Callable[..., object], *columns: str) -> None:
        self.function = function
        self.columns = columns


@final
class Field:
    """A field, whose `source` is a column or is computed. By default it is the column of its name.

    An object lacks the field if one of the conditions `only_if` is false, or its value is ABSENT.
    """

    def __init__(
        self, name: str, source: str | Computed = "", only_if: tuple[Computed, ...] = ()
    ) -> None:
        self.name = name
        self.source = source or name
        self.only_if = only_if
        self.columns = list(source.columns) if isinstance(source, Computed) else [source or name]
        for condition in only_if:
            self.columns.extend(condition.columns)


@final
class Kind:
    """A kind of object: its list command, its fields, and the columns that identify an object.

    `common_columns` are those that usually have the same values in a whole batch. Their fields are
    then encoded once.
    """

    def __init__(
        self,
        command: str,
        identity: tuple[str, ...],
        fields: Iterable[Field],
        common_columns: Iterable[str] = (),
    ) -> None:
        self.command = command
        self.identity = identity
        self.fields = {each.name: each for each in fields}
        self.all_columns = _columns_of(list(self.fields.values()))
        common = set(common_columns)
        self.common_columns = [name for name in self.all_columns if name in common]
        self.common_fields: list[str] = []
        self.other_fields: list[str] = []
        for name, field in self.fields.items():
            is_common = common.issuperset(field.columns)
            (self.common_fields if is_common else self.other_fields).append(name)

    def with_field(self, field: Field) -> Kind:
        """Return this kind with one more field."""
        fields = [*self.fields.values(), field]
        return Kind(self.command, self.identity, fields, self.common_columns)

    def columns_for(self, names: Iterable[str] | None) -> list[str]:
        """Return the columns of these fields, or of all for None. Unknown fields need none."""
        if names is None:
            return self.all_columns
        return _columns_of([self.fields[name] for name in names if name in self.fields])


def _columns_of(fields: list[Field]) -> list[str]:
    return list(dict.fromkeys([column for each in fields for column in each.columns]))


@final
class Objects:
    """A batch of objects of one kind, with at least one of their columns."""

    def __init__(self, kind: Kind, columns: dict[str, Sequence[Any]]) -> None:
        self._kind = kind
        self._columns = columns
        self._conditions: dict[Computed, list[object]] = {}
        self.count = len(next(iter(columns.values())))

    def only(self, is_kept: Sequence[object]) -> Objects:
        """Return the objects for which `is_kept` is true."""
        kept: dict[str, Sequence[Any]] = {
            name: list(compress(values, is_kept)) for name, values in self._columns.items()
        }
        return Objects(self._kind, kept)

    def identities(self) -> list[tuple[Any, ...]]:
        """Return each object's values of the identifying columns."""
        return list(zip(*[self._columns[name] for name in self._kind.identity], strict=True))

    def field(self, name: str) -> Sequence[Any] | None:
        """Return each object's value of a field, or None if this kind has no such field."""
        field = self._kind.fields.get(name)
        return None if field is None else self._values(field)

    def items(self) -> list[Item]:
        """Return the objects with all their fields."""
        found: list[Item] = [{} for _ in range(self.count)]
        for name, field in self._kind.fields.items():
            values = self._values(field)
            for index in range(self.count):
                if values[index] is not ABSENT:
                    found[index][name] = values[index]
        return found

    def encoded(self, selection: FieldTree | None) -> list[bytes]:
        """Return the JSON of each object, with the selected fields, or with all for None."""
        kind = self._kind
        if selection is None and self._are_alike():
            first: dict[str, Sequence[Any]] = {
                name: [self._columns[name][0]] for name in kind.common_columns
            }
            ending = b"," + Objects(kind, first)._encoded(kind.common_fields, None)[0][1:]
            return [each[:-1] + ending for each in self._encoded(kind.other_fields, None)]
        names = [name for name in selection or kind.fields if name in kind.fields]
        return self._encoded(names, selection)

    def _are_alike(self) -> bool:
        for name in self._kind.common_columns:
            values = self._columns[name]
            if self.count < 2 or values.count(values[0]) < self.count:
                return False
        return len(self._kind.common_fields) > 0

    def _encoded(self, names: list[str], selection: FieldTree | None) -> list[bytes]:
        fields = self._kind.fields
        if not names or self.count == 0:
            return [b"{}"] * self.count
        values = [self._values(fields[name]) for name in names]
        for index, name in enumerate(names):
            inner = None if selection is None else selection[name]
            if inner is not None:
                values[index] = [_part_of(each, inner) for each in values[index]]
        structs = list(map(_struct_class(tuple(names)), *values, strict=False))
        try:
            return _encoder.encode_lines(structs).split(b"\n")[:-1]
        except UnicodeEncodeError, OverflowError:
            return [_encode_leniently(each) for each in structs]

    def _values(self, field: Field) -> Sequence[Any]:
        source = field.source
        absent: list[list[object]] = []
        for condition in field.only_if:
            holds = self._holds(condition)
            if True not in holds:
                return [ABSENT] * self.count
            if False in holds:
                absent.append(holds)
        if not absent:
            return self._computed(source)
        is_present = list(map(all, zip(*absent, strict=True)))
        present = iter(Objects(self._kind, self._inputs(field)).only(is_present)._computed(source))
        return [next(present) if each else ABSENT for each in is_present]

    def _inputs(self, field: Field) -> dict[str, Sequence[Any]]:
        return {name: self._columns[name] for name in field.columns}

    def _holds(self, condition: Computed) -> list[object]:
        holds = self._conditions.get(condition)
        if holds is None:
            holds = self._conditions[condition] = list(self._computed(condition))
        return holds

    def _computed(self, source: str | Computed) -> Sequence[Any]:
        if isinstance(source, str):
            return self._columns[source]
        return list(
            map(source.function, *[self._columns[name] for name in source.columns], strict=False)
        )


def _part_of(value: object, parts: FieldTree) -> object:
    selected = select_fields(value, parts)
    return ABSENT if selected == {} else selected


def _encode_leniently(struct: object) -> bytes:
    try:
        return _encoder.encode(struct)
    except UnicodeEncodeError, OverflowError:
        # msgspec rejects the surrogate escapes that represent invalid UTF-8 in AMQP names.
        return json.dumps(msgspec.to_builtins(struct)).encode()


def _define_struct(names: tuple[str, ...]) -> Any:
    attributes = {f"field_{index}": name for index, name in enumerate(names)}
    return msgspec.defstruct("Document", list(attributes), rename=attributes, gc=False)


_struct_class: Final[Callable[[tuple[str, ...]], Any]] = lru_cache(STRUCTS_MAX)(_define_struct)
