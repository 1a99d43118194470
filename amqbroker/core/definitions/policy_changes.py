"""Updates the affected queues and exchanges when a policy is set or cleared.

A new policy is matched once against each name. The other policies are matched only against the
queues to which the replaced or removed policy applied. Setting fifty policies over ten thousand
queues thus costs half a million pattern searches instead of twelve million.

Source: RabbitMQ's `rabbit_policy:update_matched_objects`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.settings_changes import record_priorities
from amqbroker.exchanges.base import Table
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.rules.policies import Policies, Policy
from amqbroker.queues.waiting.public import retries_of
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.queues.queue import Queue


# The work of applying a policy change to a queue.
QUEUE_UPDATE_COST: Final = 8


def set_policy(broker: Broker, vhost: VirtualHost, policy: Policy, operator: bool) -> i64:
    """Create or replace a policy, and return the journal position to wait for."""
    replaced = _policies(vhost, operator).put(policy)
    PolicyChange(broker, vhost, policy, replaced, operator).begin()
    vhost.update_alternate_exchanges()
    broker.link_definitions_version += 1
    fields: Table = {
        "name": policy.name,
        "vhost": vhost.name,
        "pattern": policy.pattern,
        "apply-to": policy.apply_to,
        "priority": int(policy.priority),
        "definition": dict(policy.definition),
    }
    broker.events.emit("operator_policy.set" if operator else "policy.set", fields)
    return broker.journal.define(
        encoding.policy_key(vhost.name, policy.name, operator), encoding.policy_value(policy)
    )


def clear_policy(broker: Broker, vhost: VirtualHost, name: str, operator: bool) -> i64:
    """Remove an existing policy, and return the journal position to wait for."""
    removed = _policies(vhost, operator).remove(name)
    assert removed is not None, name
    PolicyChange(broker, vhost, None, removed, operator).begin()
    vhost.update_alternate_exchanges()
    broker.link_definitions_version += 1
    event = "operator_policy.cleared" if operator else "policy.cleared"
    broker.events.emit(event, {"name": name, "vhost": vhost.name})
    return broker.journal.undefine(encoding.policy_key(vhost.name, name, operator))


@contextmanager
def as_one_change(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[None]:
    """Update the queues of these virtual hosts only after all policy changes of the block.

    Between two changes, a queue could otherwise get limits that neither the old nor the new
    policies give it, and drop messages.
    """
    idle = [vhost for vhost in vhosts if not vhost.policy_changes]
    for vhost in idle:
        # The changes line up behind this job, which never runs.
        vhost.policy_changes.append(Job(broker.scheduler.commands))
    try:
        yield
    finally:
        budget = broker.budget
        limit = budget.used + budget.share()
        for vhost in idle:
            changes = vhost.policy_changes
            del changes[0]
            while changes:
                first = changes[0]
                first.run(limit - budget.used)
                if changes and changes[0] is first:
                    break


def apply_all_policies(broker: Broker, vhost: VirtualHost) -> None:
    """Apply the policies loaded at startup to all queues and exchanges of a virtual host."""
    for queue in vhost.queues.values():
        broker.change_rules(vhost, queue, vhost.rules_for(queue))
    vhost.update_alternate_exchanges()


@final
class PolicyChange(Job):
    """A job that updates the queues of a virtual host after a policy is set or cleared.

    With many queues, the job takes several turns. Jobs run one at a time, in order.
    """

    def __init__(
        self,
        broker: Broker,
        vhost: VirtualHost,
        policy: Policy | None,
        removed: Policy | None,
        operator: bool,
    ) -> None:
        super().__init__(broker.scheduler.commands)
        self._broker = broker
        self._vhost = vhost
        self._policy = policy
        self._old_policy = removed
        self._is_operator_policy = operator
        self._queues: list[Queue] | None = None
        self._next_queue_index = 0

    def begin(self) -> None:
        """Start this job now, or queue it behind the policy changes that are still in progress."""
        changes = self._vhost.policy_changes
        changes.append(self)
        if len(changes) == 1:
            self.run(self._broker.budget.share())

    @override
    def step(self, budget: Budget) -> bool:
        if self._queues is None:
            self._queues = list(self._vhost.queues.values())
        while self._next_queue_index < len(self._queues):
            if not budget.take_one(QUEUE_UPDATE_COST):
                return True
            queue = self._queues[self._next_queue_index]
            self._next_queue_index += 1
            if not queue.deleted:
                self._update_queue(queue)
        changes = self._vhost.policy_changes
        del changes[0]
        if changes:
            changes[0].schedule()
        return False

    def _update_queue(self, queue: Queue) -> None:
        policy = self._policy
        rules = queue.rules
        current = rules.operator_policy if self._is_operator_policy else rules.policy
        policies = _policies(self._vhost, self._is_operator_policy)
        if current is not None and current is self._old_policy:
            effective = policies.for_queue(queue.name, queue.type)
        elif (
            policy is not None
            and (current is None or policy.precedes(current))
            and policy.matches_queue(queue.name, queue.type)
        ):
            is_latest = len(self._vhost.policy_changes) == 1
            effective = policy if is_latest else policies.for_queue(queue.name, queue.type)
        else:
            for each in (policy, self._old_policy):
                if each is not None and each.fits_partly(queue.type):
                    # The finding about an ignored policy may begin or end.
                    queue.touch()
            if (retries := retries_of(queue)) is not None and retries.is_ignoring_backoff:
                retries.backoff_changed(rules.backoff, rules.backoff)
            return
        if self._is_operator_policy:
            changed = Rules(queue.arguments, rules.policy, effective)
        else:
            changed = Rules(queue.arguments, effective, rules.operator_policy)
        had_priorities = queue.has_priorities
        self._broker.change_rules(self._vhost, queue, changed)
        if queue.has_priorities != had_priorities:
            record_priorities(self._broker, queue)


def _policies(vhost: VirtualHost, operator: bool) -> Policies:
    return vhost.operator_policies if operator else vhost.policies
