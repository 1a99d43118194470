"""The commands of a click group, imported when they are first used.

Importing all commands takes longer than running a short one, such as a health check.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from typing import final, override

import click


@final
class LazyCommands(MutableMapping[str, click.Command]):
    """The `commands` of a click group.

    `load` imports one of `sources`, and returns its commands. A name is sought in its source, if
    `source_of` has it, and otherwise in each source in turn.
    """

    def __init__(
        self,
        load: Callable[[str], Iterable[click.Command]],
        sources: Iterable[str] = (),
        source_of: Mapping[str, str] | None = None,
    ) -> None:
        self._load = load
        self._source_of = source_of or {}
        self._unloaded = list(sources)
        self._loaded: dict[str, click.Command] = {}

    @override
    def __getitem__(self, name: str) -> click.Command:
        if name not in self._loaded and name in self._source_of:
            self._add(self._source_of[name])
        while name not in self._loaded and self._unloaded:
            self._add(self._unloaded.pop(0))
        return self._loaded[name]

    @override
    def __setitem__(self, name: str, command: click.Command) -> None:
        self._loaded[name] = command

    @override
    def __delitem__(self, name: str) -> None:
        raise NotImplementedError

    @override
    def __iter__(self) -> Iterator[str]:
        """Yield the names, and import a source only if the caller gets as far as its commands."""
        names = dict.fromkeys([*self._source_of, *self._loaded])
        yield from list(names)
        for source in list(self._unloaded):
            self._add(source)
            fresh = [name for name in self._loaded if name not in names]
            names.update(dict.fromkeys(fresh))
            yield from fresh

    @override
    def __len__(self) -> int:
        return sum(1 for _ in self)

    def _add(self, source: str) -> None:
        for command in self._load(source):
            self._loaded.setdefault(str(command.name), command)
