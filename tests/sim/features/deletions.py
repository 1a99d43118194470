"""Deletions of single messages, and of objects with many bindings, while nodes fail."""

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from tests.sim.features.operator import Operator
from tests.sim.features.queues import ID, MOVED
from tests.support.large_deletions import KINDS, populate, start_deletion, state_of

# The operator picks one of a queue's newest messages, which are the most likely to be waiting.
NEWEST_COUNT = 8


class DeletingOperator(Operator):
    """An operator whose acknowledged deletions must survive every failure."""

    def __init__(self, run):
        super().__init__(run)
        self.actions = [self.pause, self.resume, self.deliver_now, self.take_scheduled]
        self.actions += [self.delete] * 4 + [self.move_one] * 2
        # The records whose only copies were deleted.
        self.deleted = []
        self._deleting = None

    def _pick(self, queue, *, is_scheduled=False):
        records = [
            each
            for each in self.run.ledger.records.values()
            if each.queue is queue and each.is_confirmed and (each.delay_ms or not is_scheduled)
        ]
        return self.random.choice(records[-NEWEST_COUNT:]) if records else None

    def begin(self, node, command, queue, record=None, **arguments):
        self._deleting = record if command == "delete_messages" else None
        if record is not None:
            arguments["where"] = {"headers": {ID: record.body.decode()}}
        super().begin(node, command, queue, **arguments)

    def delete(self, queue):
        if record := self._pick(queue):
            record.may_be_gone = True
            self.begin(self.leader(queue), "delete_messages", queue, record)

    def move_one(self, queue):
        """Move one message by its body, which takes it from the middle of its queue."""
        if "moves" in queue.options and (record := self._pick(queue)):
            where = {"body": record.body.decode()}
            self.begin(self.leader(queue), "move_messages", queue, destination=MOVED, where=where)

    def deliver_now(self, queue):
        if record := self._pick(queue):
            self.begin(self.leader(queue), "deliver_now", queue, record)

    def take_scheduled(self, queue):
        """Delete or deliver the scheduled messages of a queue that are in one delay queue."""
        busy = [
            (node, each)
            for node in self.cluster.up()
            for each in node.node.broker.vhosts["/"].delay_queues.values()
            if each.waiting_count() > 0
        ]
        record = self._pick(queue, is_scheduled=True)
        if record is None or not busy:
            return
        node, delay_queue = self.random.choice(busy)
        if self.random.random() < 0.5:
            record.may_be_gone = True
            self.begin(node, "take_from_delay_queue", delay_queue, record, deliver=False)
        else:
            self.begin(node, "take_from_delay_queue", delay_queue, where={}, deliver=True)

    def may_be_interrupted(self):
        # Delivering a scheduled message is a move, and a cancelled move can leave both copies.
        return self.running is None or self.command != "take_from_delay_queue"

    def finished(self, result):
        record = self._deleting
        if record is None or not result["messages"] or result["in_flight"]:
            return
        # Another copy of a scheduled message may still arrive, and an async mirror lags behind.
        if not record.delay_ms and record.queue.replication != "async":
            self.deleted.append((record, record.publishes))

    def check(self):
        for record, publishes in self.deleted:
            has_returned = record.left[record.queue.name, 0] and record.publishes == publishes == 1
            assert not has_returned, f"{record} has returned after its deletion"


class LargeDeletions:
    """Deletions of several turns whose controller fails. Each object must end up whole or gone."""

    clients = ()

    def __init__(self, run):
        self.run = run
        # The kind of object that is deleted, by the name of its virtual host.
        self.kinds = {}

    def interrupt(self):
        run, faults = self.run, self.run.faults
        node = run.operator.controller()
        broker = node.node.broker
        name, kind = f"large {len(self.kinds)}", run.random.choice(KINDS)
        # A leader that is not the controller asks the controller to delete its unused queue.
        leader = run.random.choice(run.cluster.up()) if kind == "unused queue" else node
        populate(broker, name, leader=leader.node.broker.cluster.node_id)
        yield from faults.wait(1.0)
        self.kinds[name] = kind
        asker = leader.node.broker
        start_deletion(asker if state_of(asker, kind, name) == "whole" else broker, kind, name)
        for _ in range(run.random.randint(1, 5)):
            yield
        if run.random.random() < 0.25:
            yield from faults.hang(node, FAILURE_TIMEOUT_S + 1.0)
        else:
            faults.kill(node)
            yield from faults.wait(run.random.choice((0.0, 0.5, 2.0)))
            run.cluster.begin(node)

    def check(self):
        for name, kind in self.kinds.items():
            states = {state_of(node.node.broker, kind, name) for node in self.run.cluster.up()}
            assert states in ({"whole"}, {"gone"}), f"the {kind} of '{name}' is {sorted(states)}"


def interrupted_deletion(faults):
    """The controller dies or hangs while it deletes a queue, an exchange or a virtual host."""
    return faults.run.extra.interrupt()
