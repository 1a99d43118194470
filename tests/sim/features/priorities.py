"""Strict priorities: an operator who switches them on and off, and the check of their order."""

from amqbroker.management.policies import set_policy
from tests.sim.features.operator import Operator


class SwitchingOperator(Operator):
    """In most runs, also switches the first queue's priorities by policy while it is in use."""

    def __init__(self, run):
        super().__init__(run)
        if self.random.random() < 0.7:
            self.actions += [self.switch] * 4

    def switch(self, _queue):
        queue, controller = self.run.work_queues[0], self.controller()
        if controller is None or controller.name in self.cluster.hung:
            return
        queue.has_fixed_priorities = False
        definition = queue.policy | {"strict-priorities": self.random.random() < 0.5}
        set_policy(controller.node.broker, "/", queue.name, f"^{queue.name}$", definition)


def check_priorities(ledger):
    """Check the order of the messages that no worker received and that remained until the end."""
    if ledger.has_moved_back:
        return
    last_of_publisher, last_of_level, last_of_queue = {}, {}, {}
    for record in sorted(ledger.records.values(), key=lambda each: each.delivered_as):
        queue = record.queue
        is_plain = record.is_confirmed and record.publishes == 1 and not record.delay_ms
        # If a failure duplicates a message, these queues may remove the first copy.
        removes = queue.may_lose or queue.may_skip_disk or "delivery limit" in queue.options
        if not (queue.has_strict_priorities and is_plain and record.was_never_taken) or removes:
            continue
        before = last_of_publisher.get((queue, record.connection, record.priority), record)
        assert before.number <= record.number, f"{before} overtook {record} of the same priority"
        last_of_publisher[queue, record.connection, record.priority] = record
        if queue.has_fixed_priorities:
            before = last_of_queue.get(queue, record)
            level = queue.level_of(record.priority)
            is_ordered = queue.level_of(before.priority) >= level
            assert is_ordered, f"{before} overtook the more urgent {record}"
            earlier = last_of_level.get((queue, record.connection, level), record)
            assert earlier.number <= record.number, f"{earlier} overtook {record} of the same level"
            last_of_level[queue, record.connection, level] = record
            last_of_queue[queue] = record
