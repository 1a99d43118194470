"""Asks the leaders what a change would cost, and adds the losses and the cut routes to its plan."""

import asyncio
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, final

from amqbroker.commands.coverage import recording_omissions
from amqbroker.commands.planning.stakes import read_stake
from amqbroker.commands.registry import Commands, Rows
from amqbroker.core.cluster_api import is_stranded
from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.management.link_index import Link, link_index_of
from amqbroker.management.plans.cuts import find_cuts
from amqbroker.management.plans.fates import Fates
from amqbroker.management.plans.losses import Loss, Stake, Threat, gains_expiry, may_lose_arrivals
from amqbroker.management.plans.plan import Item, Place, Plan, queue_in
from amqbroker.management.plans.planned_graph import PlannedGraph
from amqbroker.management.route_graph import Paced
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.states import held_count
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import chunks_of, collect, paced, result_of

# The losses on a node that needs longer for one answer are unknown.
ANSWER_TIMEOUT_S: Final = 5.0
QUEUES_PER_REQUEST: Final = 250

# None stands for a leader that did not answer.
type Stakes = dict[Place, Stake | None]


@final
class Counting:
    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands

    async def complete(self, plan: Plan) -> None:
        """Add the losses and the cut routes. Raises ManagementError for a refusal."""
        sources = {x: await result_of(_add_threats(plan, y)) for x, y in plan.graphs.items()}
        stakes = await self._stakes(plan.threats)
        by_vhost: dict[str, dict[str, Stake | None]] = {}
        async for (vhost, name), stake in paced(stakes.items()):
            by_vhost.setdefault(vhost, {})[name] = stake
        others: list[tuple[str, Place, Loss | None]] = []
        for vhost, graph in plan.graphs.items():
            others += await self._follow_routes(
                plan, graph, sources[vhost], by_vhost.get(vhost, {})
            )
        async for place, stake in paced(stakes.items()):
            plan.add_loss("queue", place, stake.loss if stake else None)
        async for each in paced(others):
            plan.add_loss(*each)
        for place, loss in (await self.exchange_losses(plan.deleted_exchanges)).items():
            plan.add_loss("exchange", place, loss)
        ended = link_index_of(plan.draft.real).remote - plan.draft.links.remote
        for link in await self.stopped_links(sorted(ended)):
            plan.add_loss("shovel", (link.vhost, link.name), None)

    async def stopped_links(self, links: list[Link]) -> list[Link]:
        """Return those shovels whose queue is in another broker, and that are not emptying it."""
        remote = link_index_of(self._runner.node.broker).remote
        links = [each for each in links if each in remote]
        rows = (await self.rows("list_links") or []) if links else []
        running = {
            Link(x["vhost"], x["component"], x["parameter"])
            for x in rows
            if x["state"] == "running"
        }
        return [each for each in links if each not in running]

    async def _follow_routes(
        self,
        plan: Plan,
        graph: PlannedGraph,
        sources: list[Destination],
        stakes: dict[str, Stake | None],
    ) -> list[tuple[str, Place, Loss | None]]:
        """Name the cut routes of a virtual host, and correct its stakes for the fates of their dead
        letters. Return the losses of its other queues and of its delayed exchanges.
        """
        vhost = graph.vhost
        found: list[tuple[str, Place, Loss | None]] = []
        # The queues that will expire, and whether they are unused already.
        expiring: dict[str, bool] = {}
        async for name, stake in paced(stakes.items()):
            queue, rules = vhost.queues.get(name), graph.rules(name)
            if stake and queue and rules and gains_expiry(queue, rules):
                if stake.length is None:
                    found.append(("queue", (vhost.name, name), None))
                elif not queue.settings().is_paused:
                    expiring[name] = not stake.has_consumers
        for code, text in await collect(
            find_cuts(graph, sources, {*filter(expiring.get, expiring)})
        ):
            plan.warn(code, [text])
        fates = Fates(graph, expiring)
        async for name, stake in paced(stakes.items()):
            old, new = graph.before.rules(name), graph.rules(name)
            if stake and old and new:
                await collect(fates.add(stake, old, new))
        delayed = await self._add_delayed(fates, graph, sources)
        threats: dict[Place, Threat] = {}
        async for name in paced(fates.limited_targets.keys() - stakes.keys()):
            if queue := vhost.queues.get(name):
                plan.add_rules(threats.setdefault((vhost.name, name), {}), vhost.name, queue)
        lengths = {name: each for (_, name), each in (await self._stakes(threats)).items()}
        await collect(fates.settle(stakes | lengths))
        for name, loss in fates.displaced.items():
            if loss and (stake := stakes.get(name)):
                stake.loss.add(loss)
            elif stakes.get(name, True):
                found.append(("queue", (vhost.name, name), loss))
        return [*found, *(("exchange", (vhost.name, x), loss) for x, loss in delayed.items())]

    async def _add_delayed(
        self, fates: Fates, graph: PlannedGraph, sources: list[Destination]
    ) -> dict[str, Loss | None]:
        """Add the messages of the delayed exchanges among `sources`, and return their losses."""
        vhost, threats = graph.vhost.name, {}
        async for each in paced(sources):
            if each.kind != QUEUE and (found := graph.exchange(each.name)) and found.delays:
                threats[each.name] = {"headers": await result_of(_header_names(graph, each))}
        rows = await self.rows("list_delay_queues", only_vhost=vhost) if threats else []
        if rows is None:
            return dict.fromkeys(threats)
        losses: dict[str, Loss | None] = {name: Loss() for name in threats}
        for row in rows:
            if (loss := losses.get(exchange := row["exchange"])) and row["messages"]:
                asked = [[vhost, row["name"], threats[exchange]]]
                node = row["node"] if self._runner.node.broker.cluster else ""
                if not (answer := await self.rows("list_losses", node, queues=asked)):
                    losses[exchange] = None
                    continue
                stake, rules = read_stake(answer[0]), Rules({"x-dead-letter-exchange": exchange})
                loss.add(stake.loss)
                stake.loss = loss
                await collect(fates.add(stake, rules, rules))
        return losses

    async def queue_losses(self, threats: dict[Place, Threat]) -> dict[Place, Loss | None]:
        """Count the losses by some deletions. The result omits the queues that would lose nothing,
        and has None for a queue whose leader does not answer.
        """
        stakes = await self._stakes(threats)
        return {
            place: each.loss if each else None
            async for place, each in paced(stakes.items())
            if each is None or each.loss != Loss()
        }

    async def _stakes(self, threats: dict[Place, Threat]) -> Stakes:
        """Ask the leaders of the queues that exist. Raises ManagementError for a refusal."""
        broker = self._runner.node.broker
        cluster = broker.cluster
        found: Stakes = {}
        by_node: dict[str, list[list[Any]]] = {}
        async for (vhost, name), threat in paced(threats.items()):
            if (queue := queue_in(broker, vhost, name)) and not self._has_ended(queue):
                leader = queue.leader if not queue.is_served() else ""
                by_node.setdefault(leader, []).append([vhost, name, threat])
                found[vhost, name] = None

        async def ask(leader: str) -> str:
            node = cluster.name_of(leader) if cluster and leader else ""
            is_up = not (cluster and leader) or cluster.is_up(leader)
            for chunk in chunks_of(by_node[leader], QUEUES_PER_REQUEST) if is_up else ():
                rows = await self.rows("list_losses", node, queues=chunk)
                if rows is None:
                    break
                for row in rows:
                    if row["refusal"]:
                        return str(row["refusal"])
                    found[row["vhost"], row["name"]] = read_stake(row)
                await asyncio.sleep(0)
            return ""

        for refusal in filter(None, await asyncio.gather(*map(ask, by_node))):
            raise ManagementError(REFUSED, refusal)
        return found

    def _has_ended(self, queue: Queue) -> bool:
        """Return whether a queue's messages are gone with a node that is not merely silent."""
        cluster = self._runner.node.broker.cluster
        return bool(cluster and is_stranded(cluster, queue) and not cluster.awaits_leader(queue))

    async def exchange_losses(self, places: Iterable[Place]) -> dict[Place, Loss | None]:
        """Like `queue_losses`, for the messages that wait in delayed exchanges."""
        vhosts = self._runner.node.broker.vhosts
        delaying = [
            (vhost, name)
            async for vhost, name in paced(places)
            if vhost in vhosts and (each := vhosts[vhost].exchanges.get(name)) and each.delays
        ]
        names = {vhost for vhost, _ in delaying}
        only = names.pop() if len(names) == 1 else ""
        rows = await self.rows("list_delay_queues", only_vhost=only) if delaying else []
        if rows is None:
            return dict.fromkeys(delaying)
        counts: Counter[Place] = Counter()
        for row in rows:
            counts[row["vhost"], row["exchange"]] += row["messages"]
        return {place: Loss(counts[place]) for place in delaying if counts[place]}

    async def rows(self, command: str, node: str = "", **arguments: object) -> list[Item] | None:
        """Run a listing, and return None unless it is complete."""
        with recording_omissions() as omissions, suppress(ManagementError, TimeoutError):
            async with asyncio.timeout(ANSWER_TIMEOUT_S):
                listing = await self._commands.run(command, arguments, node)
            assert isinstance(listing, Rows), command
            rows = await collect(dict(zip(listing.columns, x, strict=True)) for x in listing.rows)
            return None if omissions.nodes else rows
        return None


def _add_threats(plan: Plan, graph: PlannedGraph) -> Paced[list[Destination]]:
    """Have the queues describe the dead letters that a change concerns.

    Return the objects whose routes may lead elsewhere, or to a queue that keeps fewer messages.
    """
    vhost, narrowed = graph.vhost, []
    asked: dict[Destination, None] = {}
    for name, rules in plan.new_rules.get(vhost.name, {}).items():
        if (queue := vhost.queues.get(name)) and may_lose_arrivals(queue, rules):
            narrowed.append(name)
        if (vhost.name, name) in plan.threats:
            asked[Destination(QUEUE, name)] = None
        yield None
    sources: dict[Destination, None] = {}
    for source in graph.changed_sources(narrowed):
        sources |= {source: None} if source else {}
        yield None
    for source in asked | sources:
        queue = vhost.queues.get(source.name) if source.kind == QUEUE else None
        if queue and graph.has(source) and (source in asked or _may_hold_messages(queue)):
            threat = plan.threats.setdefault((vhost.name, queue.name), {})
            plan.add_rules(threat, vhost.name, queue)
            threat["headers"] = yield from _header_names(graph, source)
        yield None
    return list(sources)


def _may_hold_messages(queue: Queue) -> bool:
    return not queue.is_served() or held_count(queue) > 0


def _header_names(graph: PlannedGraph, source: Destination) -> Paced[list[str]]:
    names: set[str] = set()
    for each in graph.before, graph:
        for route in each.routes_from(source):
            names |= yield from each.header_names(route)
    return sorted(names)
