"""The commands that export and import definitions.

Both commands work in short time slices, so that clients are still served. If a crash interrupts an
import, the changes made so far remain and the import can be repeated.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Final, final

import anyio.lowlevel

from amqbroker import __version__
from amqbroker.commands.cleanup import wait_for_running_deletions
from amqbroker.commands.registry import BAD_DATA, FAILED, Commands, On, Result, Rows
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.definitions.export import (
    SECTIONS,
    VHOST_SECTIONS,
    export_items,
    export_vhost_items,
    version_fields,
)
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.errors import ManagementError
from amqbroker.management.lookup import find_vhost
from amqbroker.management.plans.plan import Step
from amqbroker.server.definitions_file import log_import, truncate_lines
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import TimeSlices, collect

# The section name for top-level fields that are not lists.
HEADER_SECTION: Final = ""

# Returns the numbers of messages that an import would destroy, given its planned virtual hosts.
type Forecast = Callable[[Step, Iterable[VirtualHost]], Awaitable[Result]]


@final
class DefinitionsCommands:
    """The commands `export_definitions` and `import_definitions`."""

    def __init__(
        self, runner: Runner, commands: Commands, forecast: Forecast | None = None
    ) -> None:
        self._runner = runner
        self._forecast = forecast
        commands.add(On.NAMED_NODE, self.export_definitions)
        commands.add(On.CONTROLLER, self.import_definitions)

    async def export_definitions(self, vhost: str = "") -> Rows:
        """Return (section, item) rows, for one virtual host or for the whole broker.

        The first row holds the top-level fields, with an empty list for each section.
        """
        broker = self._runner.node.broker
        if vhost:
            find_vhost(broker, vhost)
        sections: Result = {name: [] for name in (VHOST_SECTIONS if vhost else SECTIONS)}

        def rows() -> Iterator[list[object]]:
            yield [HEADER_SECTION, version_fields(broker, __version__) | sections]
            for section, item in (
                export_vhost_items(broker, vhost) if vhost else export_items(broker)
            ):
                yield [section, item]

        return Rows(["section", "item"], rows())

    async def import_definitions(
        self,
        definitions: Mapping[str, object],
        vhost: str = "",
        strict: bool = False,
        dry_run: bool = False,
        pause_links: bool = False,
    ) -> Result:
        """Validate all definitions, then apply them.

        With `vhost`, nothing outside that virtual host changes. With `strict`, nothing is
        imported if an unsupported setting would change which messages a queue keeps or rejects.
        `dry_run` only validates. With `pause_links`, new and changed shovels and federation
        upstreams are paused.
        """
        broker = self._runner.node.broker
        importer = DefinitionsImport(broker, dict(definitions), vhost, pause_links)
        self._runner.running_imports += 1
        try:
            given = {"definitions": definitions, "vhost": vhost, "pause_links": pause_links}
            return await self._import(importer, Step("import_definitions", given), strict, dry_run)
        finally:
            self._runner.running_imports -= 1
            await collect(importer.release())

    async def _import(
        self, importer: DefinitionsImport, step: Step, strict: bool, dry_run: bool
    ) -> Result:
        # The import would take an object that is being deleted for an existing one.
        await wait_for_running_deletions(self._runner)
        await collect(importer.check())
        if importer.problems:
            raise ManagementError(BAD_DATA, "\n".join(truncate_lines(importer.problems)))
        if importer.losses and strict:
            raise ManagementError(BAD_DATA, "\n".join(truncate_lines(importer.losses)))
        if dry_run:
            return {"imported": {}, "notes": importer.notes, "losses": importer.losses}
        planned = importer.plan.vhosts.values()
        destroyed = await self._forecast(step, planned) if self._forecast else {}
        if destroyed:
            # The targets of dead letters must exist before a limit applies.
            importer.plan.steps.sort(
                key=lambda each: each[0].startswith(("policies", "parameters"))
            )
        position = await self._apply(importer)
        self._runner.administer(lambda broker: log_import(broker, importer))
        await self._runner.wait_durable(position)
        if importer.failures:
            raise ManagementError(FAILED, "\n".join(truncate_lines(importer.failures)))
        warnings = {"notes": importer.notes, "losses": importer.losses}
        return {"imported": importer.counts, **warnings, **destroyed}

    async def _apply(self, importer: DefinitionsImport) -> int:
        """Apply the changes in time slices, and return their highest journal position."""
        steps, position = TimeSlices(importer.apply()), 0
        while True:
            position = max(
                position, self._runner.administer(lambda _: max(steps.take(), default=0))
            )
            if steps.is_done:
                return position
            await anyio.lowlevel.checkpoint()
