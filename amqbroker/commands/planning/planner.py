"""Makes plans, and counts the clients that they affect on all nodes."""

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from random import Random
from typing import Final, final

from amqbroker.commands.planning.counting import Counting
from amqbroker.commands.planning.rehearsal import Rehearsal
from amqbroker.commands.planning.stakes import StakeCommands
from amqbroker.commands.registry import Arguments, Commands, On, Result, Rows
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Destination
from amqbroker.management.access.users import find_user
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.link_index import Link, link_index_of
from amqbroker.management.listings.pids import connection_pid_of
from amqbroker.management.plans.codes import DEAD_END, DESTRUCTIVE, LINK_COMMANDS
from amqbroker.management.plans.draft import Draft
from amqbroker.management.plans.plan import Item, Plan, Step
from amqbroker.management.route_graph import RouteGraph, is_fed, key_of
from amqbroker.server.definitions_file import truncate_lines
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect, paced
from amqbroker.transfer.link_ends import has_remote_queue, link_objects

# Set while a command runs whose caller knows that it has no losses to announce.
IS_FORESEEN: Final = ContextVar("is_foreseen", default=False)


@final
class Planner:
    """The command `plan`, and the losses in the results of other commands."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self.counting = Counting(runner, commands)
        commands.add(On.LOCAL_NODE, self.plan)
        StakeCommands(runner, commands)
        commands.forecaster = self._forecast

    @property
    def _broker(self) -> Broker:
        return self._runner.node.broker

    async def plan(self, steps: object, user: str = "") -> Rows:
        """Return what a list of [command, arguments] pairs would do, without doing it.

        The plan has a warning if `user` would lose access.
        """
        if not isinstance(steps, list) or not all(map(_is_step, steps)):
            raise ManagementError(BAD_ARGUMENT, "steps must be a list of [command, arguments]")
        return rows_of(await self.make([Step(*each) for each in steps], user))

    async def make(self, steps: Sequence[Step], user: str = "", is_detailed: bool = True) -> Plan:
        """Return the plan of some commands. Raises ManagementError if one would be refused."""
        async with self.rehearsed(steps, is_detailed=is_detailed) as plan:
            if is_detailed:
                plan.check_access(find_user(self._broker, user) if user else None)
                await self._add_clients(plan)
            await self.counting.complete(plan)
        return plan

    @asynccontextmanager
    async def rehearsed(
        self, steps: Sequence[Step], vhosts: Iterable[str] = (), is_detailed: bool = False
    ) -> AsyncIterator[Plan]:
        """Run some commands on a draft. The plan has the routes of `vhosts` too, but no losses."""
        plan = Plan(Draft(self._broker, Random()), is_detailed)
        try:
            rehearsal = Rehearsal(plan.draft)
            steps = await collect(map(rehearsal.check, steps))
            await collect(map(plan.draft.include_vhost, vhosts))
            await collect(x for step in steps for x in plan.draft.include(*step))
            await collect(plan.begin())
            for step in steps:
                result: Item = await rehearsal.run(step)
                plan.warn("import", [*result.get("notes", ()), *result.get("losses", ())])
                await collect(plan.observe(*step))
            rehearsal.check_queue_limits()
            await collect(plan.finish())
            await collect(plan.find_routes())
            yield plan
        finally:
            await collect(plan.release())

    async def _forecast(self, command: str, arguments: Arguments) -> Result:
        """Return the losses of a command that is about to run, unless it counts them itself."""
        is_skipped = command == "import_definitions" or IS_FORESEEN.get()
        return {} if is_skipped else await self._announce(Step(command, arguments))

    async def forecast_import(self, step: Step, vhosts: Iterable[VirtualHost]) -> Result:
        """Return the same for an import, given its virtual hosts with their new policies.

        Most imports threaten no message, which is known without rehearsing them.
        """
        plan = Plan(Draft(self._broker, Random()), is_detailed=False)
        await collect(x for each in vhosts for x in plan.observe_policies(each, None))
        is_suspect = bool(plan.threats or await collect(plan.rerouted_queues()))
        await collect(plan.release())
        async for each in paced(step.arguments["definitions"].get("parameters", ())):
            given = each | {"vhost": step.arguments["vhost"] or each.get("vhost")}
            is_suspect = is_suspect or self._ends_own_queue(given)
        return await self._announce(step) if is_suspect and not IS_FORESEEN.get() else {}

    async def _announce(self, step: Step) -> Result:
        # The command reports its own refusal.
        with suppress(ManagementError):
            if await self.may_destroy(step):
                plan = await self.make([step], is_detailed=False)
                if step.command == "delete_queue":
                    plan.omit_loss(step.arguments["vhost"], step.arguments["name"])
                found: Result = dict(plan.totals)
                found["later"] = sum(row["later"] or 0 for row in plan.lists["losses"])
                texts = [x["text"] for x in plan.lists["warnings"] if x["code"] == DEAD_END]
                found["dead_ends"] = truncate_lines(texts)
                return {name: value for name, value in found.items() if value}
        return {}

    async def may_destroy(self, step: Step) -> bool:
        """Return whether a command needs a plan to know its losses. This is much cheaper."""
        command, given = step
        vhost = self._broker.vhosts.get(given.get("vhost", ""))
        if command in LINK_COMMANDS:
            return self._ends_own_queue(given)
        graph = RouteGraph(vhost, link_index_of(self._broker)) if vhost else None
        if graph is not None and command == "delete_queue":
            return any(await collect(is_fed(graph, Destination(QUEUE, given["name"]), None)))
        if graph is not None and command == "unbind":
            source = graph.exchange(given["source"])
            key = key_of(source, given["routing_key"]) if source else None
            return any(await collect(is_fed(graph, Destination(EXCHANGE, given["source"]), key)))
        if command == "import_definitions":
            return any(map(given["definitions"].get, ("policies", "parameters")))
        # A purge counts its messages itself, and a user's queues end with its connections.
        return command in DESTRUCTIVE and command not in ("purge_queue", "delete_user")

    def _ends_own_queue(self, given: Item) -> bool:
        """Return whether setting or clearing a parameter deletes the queue of a shovel."""
        link = Link(*(str(given.get(field)) for field in Link._fields))
        links, value = link_index_of(self._broker), given.get("value") or {}
        if link in links.remote and not has_remote_queue(link.component, link.name, value):
            return True
        old = links.own_queues(link)
        return bool(old) and not {*old} <= {*link_objects(*link, value)}

    # Clients.

    async def _add_clients(self, plan: Plan) -> None:
        """List the connections that would be closed, and the consumers that would lose access."""
        connections: list[Item] | None = []
        consumers: list[Item] | None = []
        if plan.deleted_users or plan.deleted_vhosts:
            columns = ["name", "user", "vhost", "pid"]
            connections = await self.counting.rows("list_connections", columns=columns)
        if plan.changes_access:
            consumers = await self.counting.rows(
                "list_consumers", columns=["vhost", "queue_name", "user"]
            )
        if connections is None or consumers is None:
            plan.warn("clients_unknown", ["a node did not answer, so other clients may be closed"])
        pids = set()
        async for row in paced(connections or ()):
            if row["user"] in plan.deleted_users or row["vhost"] in plan.deleted_vhosts:
                pids.add(row.pop("pid"))
                plan.lists["connections"].append(row)
        async for owner, owned in paced(list(self._broker.exclusive_queues.items())):
            for queue in owned.values() if connection_pid_of(owner) in pids else ():
                plan.add_deletion(queue)
        await collect(plan.add_consumers(consumers or []))


def rows_of(plan: Plan) -> Rows:
    return Rows(["section", "item"], plan.rows())


def _is_step(value: object) -> bool:
    return isinstance(value, list | tuple) and list(map(type, value)) == [str, dict]
