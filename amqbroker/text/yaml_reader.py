"""Parses the YAML that users supply, in steps and within limits.

PyYAML's own loaders have no limits, cannot be interrupted, and choose a scalar's type by its
spelling alone. So this reader takes only the parser's events. An alias repeats the events of its
anchor, which therefore get their types where they are used.

Errors never quote a value, a tag or an alias, because each may be a password without quotes.
"""

from collections.abc import Iterator
from typing import Any, Final

import yaml
from yaml import AliasEvent, CollectionEndEvent, CollectionStartEvent, ScalarEvent
from yaml.reader import Reader, ReaderError

from amqbroker.text.decoding import NESTING_MAX, TOO_DEEP, Steps

# The values in all anchors together.
ANCHORED_VALUES_MAX: Final = 100_000
# Aliases may repeat that many values, and one more per character of the file, up to this number.
REPEATED_VALUES_MAX: Final = 2_000_000
# A repeated text counts as one more value for each this many characters.
CHARACTERS_PER_VALUE: Final = 20
QUOTE_ADVICE: Final = "put a value in quotes if it begins with a symbol such as #, *, ! or &"

# The keys that lead to a value. Lists do not appear in it.
type Path = tuple[str, ...]


class YamlError(ValueError):
    """A mistake in a YAML file."""

    def __init__(self, line: int, reason: str) -> None:
        super().__init__(f"line {line}: {reason}")
        self.line = line
        self.reason = reason


def line_of(event: Any) -> int:
    return int(event.start_mark.line) + 1


def repeated_values_max(size: int) -> int:
    """Return how many values the aliases in a file of this size may repeat."""
    return min(ANCHORED_VALUES_MAX + size, REPEATED_VALUES_MAX)


class YamlReader[T]:
    """Reads one document. A subclass makes its values, which have the type T."""

    def __init__(self, text: str, loader: Any) -> None:
        self.text = text
        self._events = _expanded(_parsed(text, loader), repeated_values_max(len(text)))

    def scalar(self, event: Any, path: Path) -> T:
        raise NotImplementedError

    def sequence(self, start: Any, items: list[T]) -> T:
        raise NotImplementedError

    def mapping(self, start: Any, items: dict[str, T], keys: dict[str, Any]) -> T:
        """`keys` has the event of each key."""
        raise NotImplementedError

    def key(self, event: Any) -> str:
        return str(event.value)

    def duplicate(self, name: str, event: Any, first: Any) -> None:
        reason = f"{name[:64]!r} appears twice; first at line {line_of(first)}"
        raise YamlError(line_of(event), reason)

    def read(self) -> Steps[T | None]:
        """Return the document, or None if there is none. Raises YamlError."""
        if (first := next(self._events, None)) is None:
            return None
        value = yield from self._value(first, ())
        # This raises the errors in the rest of the text.
        next(self._events, None)
        return value

    def _value(self, start: Any, path: Path) -> Steps[T]:
        if isinstance(start, ScalarEvent):
            return self.scalar(start, path)
        if isinstance(start, yaml.MappingStartEvent):
            return self.mapping(start, *(yield from self._members(path)))
        items = []
        for event in self._children():
            items.append((yield from self._value(event, path)))
            yield
        return self.sequence(start, items)

    def _children(self) -> Iterator[Any]:
        while not isinstance(event := next(self._events), CollectionEndEvent):
            yield event

    def _members(self, path: Path) -> Steps[tuple[dict[str, T], dict[str, Any]]]:
        """Read a mapping. Its own keys override those of `<<`, where the first mapping wins."""
        items: dict[str, T] = {}
        keys: dict[str, Any] = {}
        merged = []
        for key in self._children():
            if not isinstance(key, ScalarEvent):
                raise YamlError(line_of(key), f"a key must be a string: {QUOTE_ADVICE}")
            event = next(self._events)
            if key.value == "<<" and not key.style:
                is_list = isinstance(event, yaml.SequenceStartEvent)
                for source in self._children() if is_list else [event]:
                    if not isinstance(source, yaml.MappingStartEvent):
                        raise YamlError(line_of(key), "<< requires a mapping or a list of mappings")
                    merged.append((yield from self._members(path)))
                    yield
                continue
            name = self.key(key)
            value = yield from self._value(event, (*path, name))
            if name in keys:
                self.duplicate(name, key, keys[name])
            else:
                items[name], keys[name] = value, key
            yield
        for other_items, other_keys in merged:
            for name, value in other_items.items():
                if name not in items:
                    items[name], keys[name] = value, other_keys[name]
        return items, keys


def _parsed(text: str, loader: Any) -> Iterator[Any]:
    """Yield the events of the values. An empty document, as after a final `---`, does not count."""
    # The start of each list and mapping that has not ended.
    starts: list[Any] = []
    has_document = False
    try:
        parser = loader(text)
        while (event := parser.get_event()) is not None:
            if isinstance(event, CollectionStartEvent):
                starts.append(event)
            elif isinstance(event, CollectionEndEvent):
                starts.pop()
            elif not isinstance(event, yaml.NodeEvent):
                if isinstance(event, yaml.DocumentStartEvent) and not _skip_if_empty(parser):
                    if has_document:
                        reason = "invalid YAML: expected a single document, but another begins here"
                        raise YamlError(line_of(event), reason)
                    has_document = True
                continue
            yield event
    except ReaderError:
        found = Reader.NON_PRINTABLE.search(text)
        line = text.count("\n", 0, found.start() if found else 0) + 1
        raise YamlError(line, "invalid YAML: control characters are not allowed") from None
    except yaml.MarkedYAMLError as error:
        raise _syntax_error(error, text, starts[-1] if starts else None) from None


def _skip_if_empty(parser: Any) -> bool:
    event = parser.peek_event()
    is_empty = isinstance(event, ScalarEvent) and not event.value and not event.style
    return is_empty and parser.get_event() is not None


def _syntax_error(error: Any, text: str, enclosing: Any) -> YamlError:
    mark, context = error.problem_mark or error.context_mark, error.context or ""
    problem = error.problem or context
    if "nesting" in problem:
        problem = TOO_DEEP
    elif text.startswith("\t", mark.index):
        problem = "use spaces instead of tabs"
    elif (at := text.rfind(":\xa0", max(mark.index - 200, 0), mark.index + 2)) >= 0:
        line = mark.line + 1 - text.count("\n", at, mark.index)
        return YamlError(line, "invalid YAML: replace the no-break space after the colon")
    elif enclosing is not None and enclosing.flow_style and line_of(enclosing) <= mark.line:
        problem = f"a bracket on line {line_of(enclosing)} may not be closed: {QUOTE_ADVICE}"
    elif context.endswith(("alias", "anchor", "tag", "node", "token")):
        problem = f"unexpected character: {QUOTE_ADVICE}"
    elif error.context_mark and error.context_mark.line != mark.line:
        problem += f" ({context} from line {error.context_mark.line + 1})"
    return YamlError(mark.line + 1, f"invalid YAML: {problem}")


def _expanded(events: Iterator[Any], repeated_max: int) -> Iterator[Any]:
    """Replace each alias with the events of its anchor, and enforce the limits."""
    # The events within anchors, and the part of them that each complete anchor has.
    recorded: list[Any] = []
    anchors: dict[str, slice | None] = {}
    # The name, depth and first event of each anchor whose value has not ended.
    unfinished: list[tuple[str, int, int]] = []
    depth = anchored = repeated = 0
    for parsed in events:
        batch, name = [parsed], getattr(parsed, "anchor", None)
        if is_alias := isinstance(parsed, AliasEvent):
            if name not in anchors:
                reason = f"invalid YAML: an alias has no anchor before it: {QUOTE_ADVICE}"
                raise YamlError(line_of(parsed), reason)
            if (part := anchors[name]) is None:
                raise YamlError(line_of(parsed), "a value cannot contain itself")
            batch = recorded[part]
        elif name is not None:
            anchors[name] = None
            unfinished.append((name, depth, len(recorded)))
        for event in batch:
            if isinstance(event, CollectionEndEvent):
                depth -= 1
            else:
                depth += isinstance(event, CollectionStartEvent)
                anchored += bool(unfinished)
                if is_alias:
                    repeated += 1 + len(getattr(event, "value", "")) // CHARACTERS_PER_VALUE
                if depth > NESTING_MAX:
                    raise YamlError(line_of(parsed), TOO_DEEP)
                if anchored > ANCHORED_VALUES_MAX:
                    reason = f"with their aliases, anchors hold over {ANCHORED_VALUES_MAX:,} values"
                    raise YamlError(line_of(parsed), reason)
                if repeated > repeated_max:
                    raise YamlError(line_of(parsed), f"aliases repeat over {repeated_max:,} values")
            if unfinished:
                recorded.append(event)
            yield event
        if unfinished and unfinished[-1][1] == depth:
            name, _, start = unfinished.pop()
            anchors[name] = slice(start, len(recorded))
