"""The command `list_losses`, with which a queue's leader says what a change would cost."""

from collections.abc import Sequence
from typing import Any, Final, final

from amqbroker.commands.registry import Commands, On, Rows
from amqbroker.commands.searching import parse_selection, run_search
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.management.lookup import find_vhost
from amqbroker.management.plans import letters
from amqbroker.management.plans.letters import Sample, Sampled
from amqbroker.management.plans.losses import (
    THREAT_KEYS,
    Loss,
    Overflow,
    Stake,
    Threat,
    gains_expiry,
    is_lower,
    loss_by_removal,
    rules_from,
)
from amqbroker.management.search.collectors import Collector
from amqbroker.management.search.walk import Search
from amqbroker.queues.dead_letters.public import has_waiting_dead_letters
from amqbroker.queues.limits.public import limited_size
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import NO_LIMIT, Rules
from amqbroker.queues.state_names import DEAD_LETTERING, STATES, UNACKNOWLEDGED
from amqbroker.queues.states import count_in
from amqbroker.queues.streams.public import stream_of
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect, paced

# The messages that one request may sample. A sample takes at most half of what is left.
SAMPLED_MAX: Final = 20_000
SAMPLE_MIN: Final = 20
LIVE_STATES: Final = tuple(state for state in STATES if state != DEAD_LETTERING)
# The fields of a `Loss` that the column `loss` has. A peer may know no others.
COMMON_FIELDS: Final = ("dropped", "dead_lettered", "unacknowledged", "consumers", "is_estimate")


def read_stake(row: dict[str, Any]) -> Stake:
    """Return the stake in a row of `list_losses`."""
    details = dict(row.get("details", {}))
    return Stake(Loss(**row["loss"], later=details.pop("later", 0)), **details)


@final
class StakeCommands:
    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        commands.add(On.NAMED_NODE, self.list_losses)

    async def list_losses(self, queues: object) -> Rows:
        """List the losses of [vhost, name, threat] triples, if this node leads their queues.

        A queue has no row if its losses are unknown.
        """
        rows: list[list[object]] = []
        survey = _Survey(self._runner)
        async for vhost, name, threat in paced(queues if isinstance(queues, list) else ()):
            try:
                if threat.keys() <= THREAT_KEYS:
                    details = vars(await survey.stake(vhost, name, threat))
                    loss = vars(details.pop("loss"))
                    common = {key: loss[key] for key in COMMON_FIELDS}
                    rows.append([vhost, name, common, "", details | {"later": loss["later"]}])
            except ManagementError as error:
                if error.code == REFUSED and not error.retryable:
                    rows.append([vhost, name, None, error.text, {}])
        return Rows(["vhost", "name", "loss", "refusal", "details"], iter(rows))


@final
class _Survey:
    """Examines the queues of one request, one at a time."""

    _queue: Queue
    _threat: Threat
    _stake: Stake
    _live: list[Sampled] | None

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._broker = runner.node.broker
        self._samples_left = SAMPLED_MAX
        # Most queues of a request get the same rules, which are expensive to build.
        self._rules: dict[str, Rules] = {}

    async def stake(self, vhost: str, name: str, threat: Threat) -> Stake:
        broker = self._broker
        host = find_vhost(broker, vhost)
        delay_queue = None if name in host.queues else host.find_delay_queue(name)
        queue = self._queue = delay_queue or find_queue(broker, vhost, name)
        loss = loss_by_removal(broker, queue, threat)
        stake = self._stake = Stake(loss, 0, has_consumers=bool(queue.consumers.all))
        self._threat, self._live = threat, None
        if "delete" in threat or "purge" in threat:
            return stake
        for each in threat.get("rules", ()):
            if repr(each) not in self._rules:
                self._rules[repr(each)] = rules_from(*each)
        planned = [self._rules[repr(each)] for each in threat.get("rules", ())]
        if (stream := stream_of(queue)) is not None:
            loss.dropped = max(map(stream.count_beyond_limits, planned), default=0)
            return stake
        last = planned[-1] if planned else queue.rules
        failing = await self._add_failures(last)
        gone = await self._add_overflow(planned, failing)
        length, stake.body_bytes = map(int, limited_size(queue, last, True))
        stake.length = length - failing - gone
        await self._add_deadlines(last, failing + gone)
        if "headers" in threat and (count := count_in(queue, DEAD_LETTERING)):
            await self._describe(last, letters.WAITING, count, await self._sample(DEAD_LETTERING))
        return stake

    async def _add_failures(self, rules: Rules) -> int:
        """Add the messages that would exceed a new delivery limit if they were requeued."""
        queue, old = self._queue, self._queue.rules.delivery_limit
        if not is_lower(rules.delivery_limit, old) or not queue.unacked_messages():
            return 0
        sample = await self._sample(UNACKNOWLEDGED)
        found = [x for x in sample if rules.delivery_limit <= x.deliveries]
        found = [x for x in found if old == NO_LIMIT or x.deliveries < old]
        count = self._scaled(len(found), len(sample), int(queue.unacked_messages()))
        self._stake.loss.later += count
        await self._discard(rules, letters.OVER_DELIVERY_LIMIT, count, found)
        return count

    async def _add_overflow(self, planned: list[Rules], failing: int) -> int:
        """Add the messages beyond length limits, and return their number.

        A limit drops the ready ones even if the next command lifts it.
        """
        gone = 0
        for rules in planned:
            total = now = await self._overflow(rules, is_at_rest=False)
            if rules is planned[-1] and (at_rest := await self._overflow(rules, is_at_rest=True)):
                anyway = await self._overflow(self._queue.rules, is_at_rest=True)
                total = max(at_rest - anyway - failing, now)
                self._stake.loss.later += max(total - max(now, gone), 0)
            if total > gone:
                is_routed = rules.dead_letter_exchange is not None and "headers" in self._threat
                head = (await self._live_sample())[gone:total] if is_routed else []
                await self._discard(rules, letters.OVERFLOW, total - gone, head)
                gone = total
        return gone

    async def _overflow(self, rules: Rules, is_at_rest: bool) -> int:
        overflow = Overflow(self._queue, rules, is_at_rest)
        if overflow.needs_sizes:
            await self._search(overflow.states, overflow)
        self._stake.loss.is_estimate |= overflow.is_estimate()
        return overflow.count()

    async def _add_deadlines(self, rules: Rules, gone: int) -> None:
        """Add the remaining messages that expire, and those that an expiring queue takes along."""
        queue, loss = self._queue, self._stake.loss
        left = int(queue.waiting_count() + queue.unacked_messages()) - gone
        expires = gains_expiry(queue, rules) and not queue.settings().is_paused
        due = 0
        if left > 0 and queue.needs_message_checks and (expires or "headers" in self._threat):
            sample = await self._live_sample()
            sample = sample[gone:] or sample
            end_ms = queue.context.wall_ms() + rules.expires_ms
            found = [
                x for x in sample if x.expires_at_ms and (x.expires_at_ms < end_ms or not expires)
            ]
            due = self._scaled(len(found), len(sample), left) if found else 0
            await self._describe(rules, letters.DUE, due, found)
        if expires and left > due:
            loss.dropped += left - due
            loss.later += left - due
            # The queue stays until its dead letters have left, which may never happen.
            loss.is_estimate |= has_waiting_dead_letters(queue)

    async def _discard(self, rules: Rules, cause: str, count: int, sample: list[Sampled]) -> None:
        if rules.dead_letter_exchange is None:
            self._stake.loss.dropped += count
        else:
            self._stake.loss.dead_lettered += count
            await self._describe(rules, cause, count, sample)

    async def _describe(self, rules: Rules, cause: str, count: int, sample: list[Sampled]) -> None:
        if count and "headers" in self._threat:
            broker, queue = self._broker, self._queue
            self._stake.loss.is_estimate |= len(sample) < count and rules.dead_letter_key is None
            awaited = broker.dead_letters.awaited_targets(queue) if cause == letters.WAITING else {}
            is_trusted = broker.config.dead_letters.published_history == "believed"
            names = set(self._threat["headers"])
            found = letters.describe(queue, rules, cause, count, sample, names, awaited, is_trusted)
            self._stake.letters += await collect(found)

    def _scaled(self, count: int, sampled: int, total: int) -> int:
        self._stake.loss.is_estimate |= sampled < total
        return min(count * total // max(sampled, 1), total)

    async def _live_sample(self) -> list[Sampled]:
        if self._live is None:
            self._live = await self._sample(*LIVE_STATES)
        return self._live

    async def _sample(self, *states: str) -> list[Sampled]:
        sample = Sample(max(self._samples_left // 2, SAMPLE_MIN))
        await self._search(states, sample)
        self._samples_left -= len(sample.messages)
        return sample.messages

    async def _search(self, states: Sequence[str], collector: Collector) -> None:
        selection = parse_selection({"state": list(states)})
        await run_search(self._runner, Search(self._broker, self._queue, selection, collector))
