"""Moves the large bodies in the windows of links to backlogs, until they must be sent."""

from typing import TYPE_CHECKING, final

from amqbroker.server.spool.backlog import Backlog
from amqbroker.transfer.relay.window import StoredBody

if TYPE_CHECKING:
    from amqbroker.server.loop.runner import Runner
    from amqbroker.transfer.relay.link import Link


def store_link_bodies(runner: Runner) -> None:
    for link in runner.node.relay.running_links():
        for slot in link.storable_slots():
            link.store_body(slot, _BodyLoader(runner, link, slot.delivery.body).stored)


@final
class _BodyLoader:
    def __init__(self, runner: Runner, link: Link, body: bytes) -> None:
        self._runner = runner
        self._link = link
        self._parts: list[bytes] = []
        budget = runner.node.broker.output_budgets.links
        self._backlog = Backlog(runner.spool, budget, str(link.spec.id), self._on_read)
        self._backlog.add([body])

    @property
    def stored(self) -> StoredBody:
        return StoredBody(self._load, self._backlog.close)

    def _load(self) -> bytes | None:
        return b"".join(self._parts) if self._collect() else None

    def _collect(self) -> bool:
        """Take the chunks that are in memory. Return whether the body is complete."""
        while data := self._backlog.take():
            self._parts.append(data)
        return self._backlog.is_empty()

    def _on_read(self) -> None:
        if self._backlog.is_lost:
            self._link.fetch_again()
        elif not self._collect():
            return
        self._link.wake()
        self._runner.end_turn()
