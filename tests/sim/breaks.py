"""Deliberate violations of the cluster's rules, each of which the simulation must detect.

They monkeypatch the package, so they need the interpreted build.
"""

from contextlib import contextmanager
from functools import cache, partial

from amqbroker.cluster import broker_adapters
from amqbroker.cluster.clients import deleted_queues, forwarding, uncommitted
from amqbroker.cluster.definitions import deletions, log
from amqbroker.cluster.leadership import failover
from amqbroker.cluster.membership import election, in_sync
from amqbroker.cluster.replication import leader, mirror, planner, publish_numbers
from amqbroker.cluster.replication.bypass import Bypass
from amqbroker.cluster.replication.recent_origins import RecentOrigins
from amqbroker.cluster.transport import changes, peer_link
from amqbroker.core.dead_letters import router
from amqbroker.node import Node
from amqbroker.queues.deduplication import cache as deduplication
from amqbroker.queues.limits import idle_timeout, length_limits
from amqbroker.queues.limits.idle_timeout import IdleTimeout
from amqbroker.queues.queue import Queue
from amqbroker.queues.rates import delivery_rate, queue_rate
from amqbroker.queues.replication import replica
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.serving import Serving
from amqbroker.queues.waiting import groups
from amqbroker.queues.waiting import lifecycle as waiting_lifecycle
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.sessions.publish import fan_out
from amqbroker.sessions.transactions import tx_methods
from tests.sim import fan_outs, jobs, local_clients, members, messages, mixed, operators
from tests.sim.bad_disks import breaks as disk_breaks
from tests.sim.bypasses import breaks as bypass_breaks
from tests.sim.features import runs
from tests.sim.features import runs as feature_runs
from tests.sim.lag import breaks as lag_breaks
from tests.sim.scripted import SCRIPTED
from tests.sim.service import breaks as service_breaks
from tests.sim.sites import breaks as link_breaks
from tests.sim.slow_disks import breaks as slow_disk_breaks
from tests.sim.streams import breaks as stream_breaks
from tests.support.queues import broken_options


def _counts_late(module):
    """A leader waits for a mirror that it proposed as in sync only once that is recorded."""

    class Late(in_sync.InSyncSet):
        def all_nodes(self):
            return self.recorded_nodes

    return lambda patch: patch(module, "InSyncSet", Late)


def _controller_adds_behind(patch):
    """The controller admits a node that does not have all definitions yet."""
    tick = election.Election.tick

    def add(self, now, ready):
        known = {name: each.member for name, each in self.neighbours.items() if each.is_connected}
        tick(self, now, known)

    patch(election.Election, "tick", add)


def _controller_twice(patch):
    """A restarted controller resumes its role without a new election."""
    read = election.Election.on_register_read

    def go_on(self, register, now):
        if register.controller == self.own_member.id:
            self.incarnation = register.incarnation
        read(self, register, now)

    patch(election.Election, "on_register_read", go_on)


def _leader_adds_behind(patch):
    """A leader proposes a mirror as in sync before the mirror has caught up."""
    answered = leader.QueueLeader.add_mirror

    def add(self, node, connection, has):
        answered(self, node, connection, has)
        in_sync = [*self.placement.in_sync, node]
        proposal = leader.InSyncProposal(self.queue.id, self.placement.version, in_sync, [])
        self._led_queues.placements.propose_in_sync(proposal)

    patch(leader.QueueLeader, "add_mirror", add)


def _leader_twice(patch):
    """A restarted leader resumes its old term."""

    def is_named(self, placement):
        return placement.leader == self._nodes.own_id

    patch(failover.Failover, "is_leader", is_named)
    restored = failover.Failover.queue_recovered

    def lead_on(self, queue):
        placement = queue.placement
        if placement is None or placement.leader != self._nodes.own_id:
            restored(self, queue)
            return
        for line in queue.lines():
            replica.attach(line, None).start_replicating([])
        self._queue_leaders.lead(queue, placement)

    patch(failover.Failover, "queue_recovered", lead_on)


def _act_uncommitted(patch):
    """Nodes apply definition changes before they are committed."""
    take, plan = log.DefinitionLog.append, log.DefinitionLog.propose

    def act(self, after, pending):
        position = take(self, after, pending)
        self.commit(pending.version)
        return position

    def act_first(self, changes):
        pending = plan(self, changes)
        self.commit(pending.version)
        return pending

    patch(log.DefinitionLog, "append", act)
    patch(log.DefinitionLog, "propose", act_first)


def _shrink_alone(patch):
    """A leader stops waiting for a lagging replica that is still in the in-sync set."""
    look = leader.QueueLeader.refresh

    def look_at_those_who_answer(self):
        look(self)
        self.has_incomplete_replica = False

    patch(leader.QueueLeader, "refresh", look_at_those_who_answer)


def _ack_unsynced(patch):
    """A node acknowledges packets as stored before they are on its disk."""
    reached = peer_link.PeerLink.advance_acks

    def answer(self, stored, done):
        reached(self, stored, done)
        self.stored_position = self.seen_position

    patch(peer_link.PeerLink, "advance_acks", answer)


def _any_leader(patch):
    """The controller chooses a leader that is not in sync."""
    next_leader = planner.Placements.next_leader

    def choose(self, able, before, loads):
        others = [node for node in loads if node not in able and self._nodes.incarnation_of(node)]
        return others[0] if others else next_leader(self, able, before, loads)

    patch(planner.Placements, "next_leader", choose)


def _stale_stream(patch):
    """A mirror follows the leader of an older term."""
    follow = mirror.MirroredQueues._follow

    def follow_anybody(self, request):
        node, term = request.leader, request.term
        queue = self._broker.queues_by_id.get(request.queue_id)
        named = None if queue is None else queue.placement
        if named is None or term >= named.term:
            follow(self, request)
            return
        queue.placement = Placement(
            named.version, term, node, named.incarnation, named.in_sync, named.replicas
        )
        follow(self, request)
        queue.placement = named

    patch(mirror.MirroredQueues, "note_pending_term", lambda self, queue_id, term: None)
    patch(mirror.MirroredQueues, "_follow", follow_anybody)


def _publish_when_cut_off(patch):
    """A node that has been frozen routes publishes by its outdated definitions."""

    def receive(self, connection_id, data, now):
        self.broker.now = now
        self.registry.clients[connection_id].receive(data)

    patch(Node, "client_received", receive)


def _index_reuse(patch):
    """A new leader reuses the message indexes of the previous term."""
    patch(replica.Replica, "begin_term", lambda self, term: None)


def _disk_by_name(patch):
    """A node with a replaced disk keeps its old id."""
    patch(messages.SlowCluster, "new_id", lambda self, node: node.name)


def _take_gaps(patch):
    """A leader accepts a forwarded publish although it has missed earlier ones from that node."""
    take = forwarding.Forwarding.on_publish

    def take_any(self, node, body):
        body = body[:16] + bytes([body[16] | forwarding.OLDEST]) + body[17:]
        take(self, node, body)

    patch(forwarding.Forwarding, "on_publish", take_any)


def _forget_numbers(patch):
    """A mirror does not record the publish numbers of replicated messages."""

    def forget(self, queue_id, source, number, *, is_catch_up, is_ordered=False):
        if queue_id in self._catch_up_publishes and is_catch_up:
            self._catch_up_publishes[queue_id][int(source), int(number)] = True

    patch(publish_numbers.PublishNumbers, "record_replicated", forget)


def _keep_numbers(patch):
    """A mirror ignores its leader's publish numbers, and keeps its own."""
    patch(mirror.MirroredQueues, "on_publish_numbers", lambda self, node, unpacker: None)


def _unmarked(patch):
    """A new leader does not mark inherited messages as redelivered."""
    stand_up = replica.Replica.promote

    def forget(self, term, held, marks):
        found = stand_up(self, term, held, marks)
        for entry in self.line.ready.entries():
            entry.redelivered = False
        return found

    patch(replica.Replica, "promote", forget)


def _terms_again(patch):
    """A forced takeover is treated as a normal election, so terms are reused."""
    begin_epoch = log.DefinitionLog.begin_epoch

    def count_on(self, epoch):
        begin_epoch(self, epoch)
        self.was_takeover_forced = False

    patch(log.DefinitionLog, "begin_epoch", count_on)


def _renewal_discards(patch):
    """A cluster that is renewed from a backup does not record that other backups may be newer."""
    restore_register = election.Election.restore_register

    def restore(self, now):
        restore_register(self, now)
        self.proposal.recoveries.pop(self.proposal.epoch, None)

    patch(election.Election, "restore_register", restore)


def _any_answer(patch):
    """A queue deletion request counts as done on an ack from a controller that never got it."""

    def look(self, controller, own_position):
        while (
            self._requests
            and controller
            and self._requests[0].sent_position <= controller.peer_done_position
        ):
            self._count_ended(self._requests.popleft())

    patch(deletions.Deletions, "drop_completed", look)


def _plan_outlives(patch):
    """A pending change is applied although its definition was deleted meanwhile."""
    patch(log.DefinitionLog, "_cancel_pending_changes", lambda self, ended: None)


def _settle_early(patch):
    """A commit applies its acks before its publishes are durable."""
    publish = tx_methods._apply_publish

    def forget(channel, transaction, each):
        publish(channel, transaction, each)
        transaction.position = 0

    patch(tx_methods, "_apply_publish", forget)


def _push_out_early(patch):
    """A message dropped by overflow is erased even if a full disk refuses the newer message."""
    patch(
        length_limits,
        "_discard_displaced",
        lambda queue, dropped, reason: queue.discard(dropped, reason),
    )


def _confirm_few_copies(patch):
    """A leader confirms publishes with too few in-sync replicas."""
    patch(leader.QueueLeader, "has_too_few_replicas", lambda self: False)


def _return_unmarked(patch):
    """A node that rejoins the cluster does not mark its messages as redelivered."""
    patch(broker_adapters.BrokerHost, "membership_interrupted", lambda self: None)


def _promise_uncommitted(patch):
    """A deposed controller acknowledges changes that were never committed."""
    patch(uncommitted.UncommittedChanges, "abandon", lambda self, first, last, reason: None)


def _lose_a_turn(patch):
    """A leader that loses a mirror stops waiting for it to store the current turn's messages."""
    lost = leader.QueueLeader.remove_mirror

    def forget(self, node):
        mirror = self.mirrors.get(node)
        if (
            mirror is not None
            and mirror.connection.required_position == self._led_queues.position()
        ):
            mirror.connection.required_position = 0
        lost(self, node)

    patch(leader.QueueLeader, "remove_mirror", forget)


def _forget_settings(patch):
    """A new placement reverts the queue settings that are decided but not yet committed."""
    decide = planner.Placements.record_decision

    def forget(self, queue, decided):
        known, self._settings = self._settings, {}
        change = decide(self, queue, decided)
        self._settings = known
        return change

    patch(planner.Placements, "record_decision", forget)


def _expire_anywhere(patch):
    """A node expires an idle queue although it is not the queue's leader."""
    handle = idle_timeout.IdleExpiry.handle

    def handle_anywhere(self, queue, event):
        serving = queue.serving
        queue.serving = serving or Serving(queue.settings(), queue.context.now)
        handle(self, queue, event)
        queue.serving = serving

    def is_running(self):
        return not self.queue.deleted and self.queue.rules.expires_ms > 0

    patch(idle_timeout.IdleExpiry, "handle", handle_anywhere)
    patch(IdleTimeout, "is_running", is_running)


def _hand_over_early(patch):
    """A leader hands a queue over before its successor knows which messages are settled."""
    patch(leader.QueueLeader, "flush_for_handover", lambda self: None)


def _keep_ids(patch):
    """A node keeps the deduplication id of an unreplicated message that it discards."""
    patch(
        deduplication.DeduplicationCache, "finish_sync", deduplication.DeduplicationCache.abort_sync
    )
    patch(deduplication.DeduplicationCache, "ranges_without_ids", lambda self, priority, ranges: [])


def _evict_newest_ids(patch):
    """A mirror leaves the ids of a catch-up in the order in which it received them."""
    _restart_id_ttls(patch)
    patch(deduplication.DeduplicationCache, "_lacks_only_older_ids", lambda self: False)


def _restart_id_ttls(patch):
    """A mirror keeps the deadlines that it gave to the ids of a catch-up's messages."""
    patch(deduplication.DeduplicationCache, "expect_complete_copy", lambda self: None)


def _lead_without_ids(patch):
    """A mirror stores messages without recording their deduplication ids."""
    note = deduplication.DeduplicationCache.record

    def note_own(self, *arguments):
        if self._queue.is_served():
            note(self, *arguments)

    patch(deduplication.DeduplicationCache, "record", note_own)


def _refill_on_change(patch):
    """Every change of a queue's rules refills the buckets of its rate limits."""
    change = delivery_rate.RateLimit.change

    def refill(self, rate):
        self.stop_waiting()
        self._buckets.clear()
        change(self, rate)

    patch(delivery_rate.RateLimit, "change", refill)


def _forget_token_timer(patch):
    """A queue that has run out of tokens is not woken when the next one arrives."""
    patch(delivery_rate.RateLimit, "wait", lambda self, key: None)


def _forget_due_times(patch):
    """A new leader ignores the stored due times."""
    patch(waiting_lifecycle, "restore_due_times", lambda queue, is_paced: None)


def _forget_tokens(patch):
    """A new leader ignores the stored buckets."""
    for module in (queue_rate, waiting_lifecycle):
        patch(module, "restore_tokens", lambda queue, name, limit: None)


def _two_of_a_key(patch):
    """A new leader does not block the groups of the messages that clients still hold."""
    patch(groups.MessageGroups, "assign_slot", lambda self, entry, key: None)


def _omit_unsettled(patch):
    """A leader omits consecutive messages from replication, although only some are settled."""

    def omit_all(self, settled):
        self.messages = [None] * len(self.messages)

    patch(changes.Run, "omit", omit_all)


def _drop_unroutable(patch):
    """An `at-least-once` queue drops a dead letter that has no route."""
    patch(router.PendingDeadLetter, "must_be_kept", lambda self: False)


def _trust_deleted_target(patch):
    """A dead letter counts as delivered when the target that it waits for is deleted."""

    def settle(self, pending):
        self._forget_sent(pending)
        pending.entry.line.settle(pending.entry, pending.removal_reason())

    patch(router.DeadLettering, "_settle_source", settle)


def _keep_empty_queue_open(patch):
    """A queue accepts publishes between the `if-empty` check and its deletion."""
    patch(Queue, "set_closed", lambda self, is_closed: None)


def _forget_closed_queues(patch):
    """A publish that arrives after an `if-empty` deletion is dropped and confirmed."""
    patch(deleted_queues.DeletedQueues, "was_closed", lambda self, queue_id: False)


def _auto_delete_in_snapshot(patch):
    """Applying a snapshot deletes an auto-delete exchange whose bindings it replaces."""
    patch(broker_adapters.BrokerDefinitions, "_exchange_is_missing", lambda self, changes: False)


def _forget_recent_origins(patch):
    """A catch-up sends the messages that were in flight without their publish numbers."""
    patch(RecentOrigins, "copy_to", lambda self, tables: None)


def _drop_successors(patch):
    """A job that its worker republishes is dropped as a duplicate of itself."""
    patch(forwarding, "successor_flag", lambda channel, cache, message: 0)


def _drop_before_claims(patch):
    """A new leader drops a duplicate before it knows whether the original has finished."""
    patch(forwarding.Forwarding, "_may_have_finished", lambda self, queue, original: False)


def _keep_guards_local(patch):
    """Only the leader that has dropped a duplicate ignores late acknowledgements for it."""
    patch(forwarding.Forwarding, "_replicate_guard", lambda self, led, guards, original: None)


def _fan_out_confirms_early(patch):
    """The confirm of a fan-out waits only for its first queue."""
    step = fan_out.FanOut.step

    def confirm_first(self, budget):
        if self._done_count > 0:
            self._enqueue(self._queues[self._done_count :])
            self._done_count = len(self._queues)
            self.finished.notify()
        else:
            step(self, budget)
            self._channel.confirm(self._position)
        return not self.is_finished()

    patch(fan_out.FanOut, "step", confirm_first)


def _fan_out_settles_early(patch):
    """A dead letter leaves its source queue before its fan-out has reached all queues."""

    def continue_uncounted(self, job):
        targets = job.take_targets(1)
        if job.is_finished():
            self._fan_out = None
        if job.offset == 1:
            self._deliver_now(job.pending, job.message, targets, job.may_wait)
            return
        for target in targets:
            target.enqueue(job.message, 0)

    patch(router.DeadLettering, "_continue_fan_out", continue_uncounted)


def _keep_revoked_consumers(patch):
    """A consumer's permission is checked only at its start."""
    patch(ChannelConsumer, "is_permitted", lambda _self: True)


UNIQUE_BREAKS = {
    "drop-successors": _drop_successors,
    "drop-before-claims": _drop_before_claims,
    "keep-guards-local": _keep_guards_local,
}
BREAKS = {
    "controller-counts-late": _counts_late(election),
    "controller-adds-behind": _controller_adds_behind,
    "controller-twice": _controller_twice,
    "leader-counts-late": _counts_late(leader),
    "leader-adds-behind": _leader_adds_behind,
    "leader-twice": _leader_twice,
    "act-uncommitted": _act_uncommitted,
    "shrink-alone": _shrink_alone,
    "ack-unsynced": _ack_unsynced,
    "any-leader": _any_leader,
    "stale-stream": _stale_stream,
    "index-reuse": _index_reuse,
    "disk-by-name": _disk_by_name,
    "terms-again": _terms_again,
    "renewal-discards": _renewal_discards,
    "any-answer": _any_answer,
    "plan-outlives": _plan_outlives,
    "take-gaps": _take_gaps,
    "forget-numbers": _forget_numbers,
    "keep-numbers": _keep_numbers,
    "unmarked": _unmarked,
    "settle-early": _settle_early,
    "push-out-early": _push_out_early,
    "confirm-few-copies": _confirm_few_copies,
    "return-unmarked": _return_unmarked,
    "promise-uncommitted": _promise_uncommitted,
    "lose-a-turn": _lose_a_turn,
    "forget-settings": _forget_settings,
    "expire-anywhere": _expire_anywhere,
    "hand-over-early": _hand_over_early,
    "keep-ids": _keep_ids,
    "evict-newest-ids": _evict_newest_ids,
    "restart-id-ttls": _restart_id_ttls,
    "lead-without-ids": _lead_without_ids,
    "two-of-a-key": _two_of_a_key,
    "state-without-delays": _forget_due_times,
    "state-without-tokens": _forget_tokens,
    "rate-refills": _refill_on_change,
    "rate-never-wakes": _forget_token_timer,
    "omit-unsettled": _omit_unsettled,
    "drop-unroutable": _drop_unroutable,
    "trust-deleted-target": _trust_deleted_target,
    "keep-empty-queue-open": _keep_empty_queue_open,
    "forget-closed-queues": _forget_closed_queues,
    "auto-delete-in-snapshot": _auto_delete_in_snapshot,
    "forget-recent-origins": _forget_recent_origins,
    "publish-when-cut-off": _publish_when_cut_off,
    "keep-revoked-consumers": _keep_revoked_consumers,
    "fan-out-confirms-early": _fan_out_confirms_early,
    "fan-out-settles-early": _fan_out_settles_early,
    **UNIQUE_BREAKS,
    **slow_disk_breaks.BREAKS,
    **lag_breaks.BREAKS,
    **service_breaks.BREAKS,
    **stream_breaks.BREAKS,
    **link_breaks.BREAKS,
    **disk_breaks.BREAKS,
    **bypass_breaks.BREAKS,
    **broken_options.BREAKS,
}
# Breaks that only an optional part of the simulation (mixed.py) detects.
PARTS = {
    "settle-early": "transactions",
    "push-out-early": "small-disks",
    "confirm-few-copies": "administrators",
    "return-unmarked": "administrators",
    "publish-when-cut-off": "frozen",
    "forget-settings": "changed-queues",
    "expire-anywhere": "changed-queues",
    "keep-ids": "republishing",
    "evict-newest-ids": "republishing",
    "restart-id-ttls": "republishing",
    "lead-without-ids": "republishing",
    "two-of-a-key": "groups",
    "drop-unroutable": "dead-letters",
    "trust-deleted-target": "dead-letters",
    "keep-empty-queue-open": "conditional-deletions",
    "forget-closed-queues": "conditional-deletions",
    "auto-delete-in-snapshot": "rebinding",
    "keep-revoked-consumers": "revocations",
}


RULE_ASSERTIONS = [
    (leader.Mirror, "_assert_transition"),
    (leader.QueueLeader, "_assert_two_disks"),
    (leader.QueueLeader, "_assert_safe_proposal"),
    (Bypass, "_assert_rules"),
]


@contextmanager
def broken(name, *, keeps_assertions=False):
    """Apply the named break for the duration of the `with` block.

    A leader asserts some of the rules. That would end a run before the simulation's own checks have
    shown that they find the damage, so those assertions are normally disabled.
    """
    undone = []

    def patch(owner, attribute, value):
        undone.append((owner, attribute, owner.__dict__[attribute]))
        setattr(owner, attribute, value)

    if not keeps_assertions:
        for owner, attribute in RULE_ASSERTIONS:
            patch(owner, attribute, lambda *_: None)
    BREAKS[name](patch)
    try:
        yield
    finally:
        for owner, attribute, value in reversed(undone):
            setattr(owner, attribute, value)


def find(name, seeds):
    """Return the first seed that fails only with the named break, and its failure message."""
    play = exact
    if name == "controller-counts-late":
        # The `members` runs check the controller's in-sync set more closely.
        play = members.play
    elif name == "hand-over-early":
        play = messages.hand_over
    elif name == "renewal-discards":
        play = operators.play_restores
    elif name == "omit-unsettled":
        play = local_clients.play
    elif name.startswith("state-"):
        play = jobs.fail_over
    elif name.startswith("rate-"):
        play = partial(feature_runs.play, "rate-limits")
    elif name.startswith("fan-out-"):
        play = fan_outs.play
    elif name in UNIQUE_BREAKS:
        play = partial(runs.play, "unique-jobs")
    elif name in SCRIPTED:
        play = SCRIPTED[name]
    elif name in PARTS:
        play = partial(mixed.play, PARTS[name])
    elif name in slow_disk_breaks.BREAKS:
        play = slow_disk_breaks.RUNS[name]
    elif name in lag_breaks.BREAKS:
        play = lag_breaks.RUNS[name]
    elif name in service_breaks.BREAKS:
        play = service_breaks.RUNS[name]
    elif name in stream_breaks.BREAKS:
        play = stream_breaks.RUNS[name]
    elif name in link_breaks.BREAKS:
        play = link_breaks.RUNS[name]
    elif name in broken_options.BREAKS:
        play = partial(feature_runs.play, "priority-backlogs")
    elif name in disk_breaks.BREAKS | bypass_breaks.BREAKS:
        play, seeds = (disk_breaks.RUNS | bypass_breaks.RUNS)[name], [0]
    for seed in seeds:
        with broken(name):
            problem = problem_of(play, seed)
        if problem and is_intact(play, seed):
            return seed, problem
    raise AssertionError(f"nothing notices that {name} is broken")


@cache
def is_intact(play, seed):
    """Return whether a run passes when no rule is broken."""
    return not problem_of(play, seed)


def exact(seed):
    """Play a short run with frequent faults, in which no duplicates are allowed."""
    run = messages.Run(seed, disks_are_replaced=seed % 7 == 5)
    run.fault_rate = 0.15
    run.play(is_exact=True, steps=600)


def problem_of(play, seed):
    """Return the failure message of a run, or an empty string if it passes."""
    try:
        play(seed)
    except AssertionError as error:
        return str(error) or "a check failed"
    return ""
