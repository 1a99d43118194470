"""Records the parts of the broker that the response to a request leaves out.

One request may run many commands, so the record belongs to the request's task. The control socket
and the HTTP server start it, and add it to their responses.
"""

from collections.abc import Iterable
from contextvars import ContextVar
from typing import Final, Self, final


@final
class Omissions:
    """The nodes and virtual hosts that a response does not cover."""

    def __init__(self) -> None:
        # The names of the nodes that were unreachable or failed.
        self.nodes: set[str] = set()
        # The number of virtual hosts whose totals the user may see, but not their objects.
        self.vhost_count = 0

    def __enter__(self) -> Self:
        self._token = _RECORDS.set((*_RECORDS.get(), self))
        return self

    def __exit__(self, *_: object) -> None:
        _RECORDS.reset(self._token)


_RECORDS: Final[ContextVar[tuple[Omissions, ...]]] = ContextVar("omissions", default=())


def recording_omissions() -> Omissions:
    """Record the omissions of this task, and of the tasks that it starts. Blocks may be nested."""
    return Omissions()


def report_missing_nodes(names: Iterable[str]) -> None:
    for name in names:
        for omissions in _RECORDS.get():
            omissions.nodes.add(name)


def report_hidden_vhosts(count: int) -> None:
    for omissions in _RECORDS.get():
        omissions.vhost_count = count
