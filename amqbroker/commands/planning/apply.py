"""The command `apply_definitions`, which makes the broker match a file."""

from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any, Final, final

import anyio.to_thread

from amqbroker.auth.passwords import verify
from amqbroker.auth.users import ADMINISTRATOR
from amqbroker.commands.cleanup import wait_for_running_deletions
from amqbroker.commands.planning.planner import IS_FORESEEN, Planner, rows_of
from amqbroker.commands.registry import BAD_DATA, Commands, On, Rows
from amqbroker.config.hashes import is_slow, shown_hash
from amqbroker.management.access.users import find_user
from amqbroker.management.definitions.export import NATIVE_HASH_FIELD
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, REFUSED, ManagementError
from amqbroker.management.lookup import is_text
from amqbroker.management.plans.codes import DEAD_END, LATER
from amqbroker.management.plans.deployment import Deployment
from amqbroker.management.plans.plan import Item, Plan, Step
from amqbroker.management.plans.pruning import Pruning
from amqbroker.server.definitions_file import truncate_lines
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect, paced
from amqbroker.text.formats import format_count

# The removals that need no second plan: a queue is deleted only if it is empty, and pruning keeps
# whatever a route needs. Planning one would cost as much as all bindings of its destination.
SAFE_REMOVALS: Final = ("delete_queue", "unbind")
PASSWORD_FIELDS: Final = ("password", "password_hash", NATIVE_HASH_FIELD)


@final
class ApplyCommand:
    """Plans all changes, and then runs them as ordinary commands, each with its own event."""

    def __init__(self, runner: Runner, commands: Commands, planner: Planner) -> None:
        self._runner = runner
        self._commands = commands
        self._planner = planner
        commands.add(On.LOCAL_NODE, self.apply_definitions)

    async def apply_definitions(
        self,
        definitions: Mapping[str, object],
        vhost: str = "",
        prune: str = "",
        dry_run: bool = False,
        allow_message_loss: bool = False,
        user: str = "",
    ) -> Rows:
        """Create and change objects to match the definitions, and return the plan.

        With `prune`, remove the unused objects that match this pattern and that the definitions
        lack. With `user`, that user's tags and permissions apply.
        """
        broker = self._runner.node.broker
        await wait_for_running_deletions(self._runner)
        deployment = Deployment(broker, vhost, find_user(broker, user) if user else None)
        pruning = Pruning(deployment, prune, allow_message_loss)
        try:
            document = dict(definitions)
            if deployment.has_tag(ADMINISTRATOR):
                document = await self._with_current_hashes(document)
            await collect(deployment.check(document))
            if deployment.problems:
                raise ManagementError(BAD_DATA, "\n".join(truncate_lines(deployment.problems)))
            trial = await self._planner.make(deployment.trial_steps())
            steps = await collect(deployment.steps(trial.changed))
            await collect(pruning.find_candidates())
            return rows_of(await self._deploy(deployment, steps, pruning, user, dry_run))
        finally:
            await collect(deployment.release())

    async def _deploy(
        self, deployment: Deployment, steps: list[Step], pruning: Pruning, user: str, dry_run: bool
    ) -> Plan:
        planner, vhosts = self._planner, pruning.vhosts()
        queues = await planner.counting.queue_losses(pruning.threats)
        exchanges = await planner.counting.exchange_losses(pruning.delayed_exchanges * bool(vhosts))
        pruning.stopped_links = await planner.counting.stopped_links(pruning.links())
        routing = [*steps, *pruning.policy_steps()] if vhosts else []
        async with planner.rehearsed(routing, vhosts) as routes:
            await collect(pruning.mark(routes.graphs, queues, exchanges))
            plan = await planner.make(steps + await collect(pruning.steps()), user)
            # The steps import only a part of the file, and would repeat some of its notes.
            plan.lists["warnings"] = [x for x in plan.lists["warnings"] if x["code"] != "import"]
            plan.warn("import", deployment.notes)
            plan.lists["spared"] = await collect(pruning.spared())
            if not dry_run:
                if not pruning.allows_loss:
                    dead_ends = [x["text"] for x in plan.lists["warnings"] if x["code"] == DEAD_END]
                    _refuse(_losses(plan.lists["losses"]) + dead_ends, "nothing was changed")
                await self._run(plan, steps, pruning)
        return plan

    async def _with_current_hashes(self, document: dict[str, Any]) -> dict[str, Any]:
        """Fill in the hashes of the passwords that are omitted or unchanged.

        An import would clear the former, and cannot wait for a slow hash of the latter.
        """
        if not isinstance(entries := document.get("users"), list):
            return document
        users = []
        async for entry in paced(entries):
            fields = dict(entry) if isinstance(entry, dict) else {}
            stored = self._runner.node.broker.users.password_hash(str(fields.get("name"))) or ""
            is_omitted = bool(stored) and fields.keys().isdisjoint(PASSWORD_FIELDS)
            password = fields.pop("password", None)
            verifies = is_text(password) and is_slow(stored) and not fields.get("password_hash")
            is_same = verifies and await anyio.to_thread.run_sync(verify, stored, password.encode())
            kept = fields | {"password_hash": shown_hash(stored)}
            users.append(kept if is_omitted or is_same else entry)
        return document | {"users": users}

    async def _run(self, plan: Plan, steps: list[Step], pruning: Pruning) -> None:
        total, done = len(steps) + len(await collect(pruning.steps())), 0
        async for step in paced(chain(steps, pruning.steps())):
            if step is None:
                continue
            is_removal = step.command in ("delete_queue", "delete_exchange")
            try:
                await self._run_step(step, pruning.allows_loss)
            except ManagementError as error:
                if is_removal and error.code in (REFUSED, BAD_ARGUMENT) and not error.retryable:
                    await collect(pruning.spare(step, error.plain_text))
                    plan.withdraw(await collect(pruning.spared()))
                elif not (is_removal and error.code == NOT_FOUND):
                    progress = f"{done} of {total} steps were applied before {step.command}"
                    text = f"{error.plain_text}\n{progress}: apply the file again to continue"
                    raise ManagementError(error.code, text, retryable=error.retryable) from None
            done += 1

    async def _run_step(self, step: Step, allows_loss: bool) -> None:
        is_safe = step.command in SAFE_REMOVALS
        if not (is_safe or allows_loss) and await self._planner.may_destroy(step):
            # The queues have kept filling since the plan was made. Later losses depend on the
            # remaining steps too, so only the plan of all steps can judge them.
            rows = (await self._planner.make([step], is_detailed=False)).lists["losses"]
            _refuse(_losses(x for x in rows if _count_of(x) != (x["later"] or 0)), "")
        with IS_FORESEEN.set(is_safe or not allows_loss):
            await self._commands.run(*step)


def _count_of(row: Item) -> int | None:
    return (
        None
        if row["dropped"] is None
        else int(row["dropped"] + row["dead_lettered"] + row["waiting"])
    )


def _losses(rows: Iterable[Item]) -> list[str]:
    """Describe each queue or exchange that loses any message, or may lose some."""
    lines = []
    for row in rows:
        title = f"{row['kind']} '{row['name']}' in vhost '{row['vhost']}' would lose"
        if (count := _count_of(row)) is None:
            lines.append(f"{title} an unknown number of messages")
        elif count:
            later = f", {row['later']:,} of them {LATER}" if row["later"] else ""
            lines.append(f"{title} {format_count(count, 'message')}{later}")
    return lines


def _refuse(problems: list[str], outcome: str) -> None:
    if problems:
        advice = ". ".join(filter(None, (outcome, "To accept this, use --allow-message-loss")))
        raise ManagementError(REFUSED, "\n".join([*truncate_lines(problems), advice]))
