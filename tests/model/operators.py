"""Operator steps, and the passing of time."""

from dataclasses import replace
from functools import partial

from amqbroker.management.errors import ManagementError
from amqbroker.queues.rates.public import rate_limit_of
from amqbroker.queues.replication.horizon import WINDOW_DIVISOR
from amqbroker.queues.waiting.public import MessageGroups
from tests.model import rules
from tests.model.node import Node
from tests.model.queue import DELAYED, DISMISSED, SCHEDULED, UNACKNOWLEDGED, WAITING
from tests.model.view import Shown

REASONS = ["rejected", "expired", "maxlen", "delivery_limit"]


def _queue(run, having=()):
    """Return a non-exclusive queue, preferably with messages in these states, or None."""
    queues = [each for each in run.model.queues.values() if each.owner is None]
    return run.pick([each for each in queues if each.having(*having)] or queues)


# Time.


def wait(run):
    """Advance time by a few ticks."""
    for _ in range(run.random.choice([1, 1, 2, 3, 4])):
        _tick(run)


def _tick(run):
    for queue in run.model.queues.values():
        for buckets in (queue.buckets, queue.group_buckets):
            buckets.check_decidable(run.model.now + rules.TICK_MS)
    run.tell(f"{run.model.now + rules.TICK_MS} ms")
    empty = {queue: queue.arrivals for queue in run.model.queues.values() if not queue.messages}
    run.node.tick()
    run.follow(run.model.tick)
    for queue, arrivals in empty.items():
        if queue.arrivals == arrivals and not queue.deleted:
            assert not run.node.segments_of(queue.name), f"{queue.name} is empty, and keeps files"


def restart(run):
    """Stop or crash the node, and restart it."""
    clean = run.chance(0.5)
    if clean:
        run.tell("the node closes all connections")
        with run.one_turn():
            run.node.node.shut_down("shutdown", run.node.now)
            for peer in run.peers.values():
                peer.drop()
        for connection in run.peers:
            run.model.close_connection(connection, DISMISSED)
        run.watch()
        run.follow()
    # Wait until acks and used tokens are on disk. tests/durability covers crashes before that.
    _tick(run)
    while run.node.node.broker.journal.pending_ranges or (not clean and _has_unsaved_tokens(run)):
        _tick(run)
    marks_max = {} if clean else _set_smallest_horizons(run)
    run.tell("the node stops" if clean else "the node crashes")
    run.node.restart(clean=clean)
    run.watch()
    run.model.now += 1000
    run.follow(lambda view: run.model.restart(view, clean=clean, marks_max=marks_max))


def _set_smallest_horizons(run):
    """Make short queues count as backlogs. Return how many waiting messages a crash may mark in
    each queue that delivers in order.
    """
    broker = run.node.node.broker
    size, broker.budget.size = broker.budget.size, WINDOW_DIVISOR
    marks_max = {}
    for queue in broker.all_queues():
        horizons = [line.horizon for line in queue.lines() if line.horizon is not None]
        for horizon in horizons:
            horizon.review()
        if queue.find(MessageGroups) is None:
            marks_max[queue.name] = sum(horizon._growth + 1 for horizon in horizons)
    # A delivery pass with the normal budget would withdraw these horizons.
    run.node.memory_node.run()
    broker.budget.size = size
    return marks_max


def _has_unsaved_tokens(run):
    queues = run.node.node.broker.all_queues()
    limits = [rate_limit_of(queue) for queue in queues]
    limits += [groups.rate_limit for queue in queues if (groups := queue.find(MessageGroups))]
    return any(limit.stored().is_changed for limit in limits if limit)


# Settings.


def pause(run):
    """Pause a queue, or resume one."""
    paused = [each for each in run.model.queues.values() if each.paused]
    if queue := run.pick(paused) or _queue(run):
        run.ctl("resume_queue" if queue.paused else "pause_queue", name=queue.name)
        queue.paused = not queue.paused
        run.follow()


def change_queue(run):
    """Change or remove a queue's arguments for one feature."""
    queue, feature = _queue(run), run.pick(run.random.sample(run.features, len(run.features)))
    if not queue or feature in (None, "priorities", rules.SCHEDULE):
        return
    if feature == "quorum":
        make_quorum(run, queue)
        return
    before = queue.history[-1]
    after = {key: value for key, value in before.items() if key not in rules.FEATURES[feature]}
    after |= rules.draw_options(run.random, [feature], 0.75)
    regroups = before.get("group-header") != after.get("group-header")
    if after != rules.make_valid_arguments(queue.name, after):
        return
    if regroups and queue.rules.is_quorum and "group-header" not in before and queue.messages:
        return  # some of them may have priorities
    if regroups and len(queue.having(WAITING)) < len(queue.messages):
        return  # the documentation requires that all messages are waiting
    changes = dict.fromkeys(before.keys() - after.keys()) | after
    run.ctl(
        "change_queue", name=queue.name, arguments=rules.as_arguments(dict(sorted(changes.items())))
    )
    queue.history.append(after)
    run.model.update_rules()
    run.follow()


def make_quorum(run, queue):
    """Turn a classic queue into a quorum queue, unless that changes the meaning of an option."""
    before = queue.history[-1]
    after = before | {"queue-type": "quorum"}
    is_possible = queue.durable and not queue.auto_delete and not queue.rules.is_quorum
    if not is_possible or after != rules.make_valid_arguments(queue.name, after):
        return
    # A policy may suit only one type, and a quorum queue does not dead-letter what it refuses.
    if run.model.policies or run.model.operator_policies or queue.rules.buries_refused:
        return
    # These would be scheduled only once they reach the head.
    if any(message.content.has_delivery_time for message in queue.messages):
        return
    run.ctl("change_queue", name=queue.name, arguments={"x-queue-type": "quorum"})
    queue.history.append(after)
    run.model.update_rules()
    run.follow()


def change_policy(run):
    """Set or clear a user or operator policy for one or more queues."""
    kind, policies = "policy", run.model.policies
    if run.chance(0.2):
        kind, policies = "operator_policy", run.model.operator_policies
    name = run.random.choice(["first", "second"])
    names = run.random.sample(rules.QUEUES, run.random.choice([1, 2, 5]))
    options = rules.draw_options(run.random, run.features, 0.4)
    options = rules.make_valid(min(names, key=rules.WORK_QUEUES.count), options)
    allowed = options.keys() - rules.ONLY_ARGUMENTS if kind == "policy" else rules.OF_OPERATORS
    definition = {key: value for key, value in options.items() if key in allowed}
    if name in policies and run.chance(0.4):
        run.ctl(f"clear_{kind}", name=name)
        del policies[name]
    elif definition:
        policy = rules.Policy(name, f"^({'|'.join(names)})$", int(run.chance(0.3)), definition)
        run.ctl(f"set_{kind}", **vars(policy), apply_to="queues")
        policies[name] = policy
    run.model.update_rules()
    run.follow()


def export_and_import(run):
    """Import the node's definitions: into itself, which changes nothing, or into a new node."""
    document = run.node.export()
    if run.chance(0.3):
        run.tell("a new node takes the place of the old one")
        run.node.close()
        run.node = Node(pages=run.pages)
        run.watch()
        run.model.keep_only_definitions()
    run.tell("ctl import_definitions")
    run.node.ctl("import_definitions", definitions=document)
    run.follow()


# Messages.


def retry_now(run):
    """End the retry delays of a queue."""
    if queue := _queue(run, [DELAYED]):
        count = run.ctl("retry_now", name=queue.name)["messages"]
        assert count == (expected := queue.end_delays()), f"retried {count}, not {expected}"
        run.follow()


def _is_calm(queue):
    """Return whether no expiry or delivery would change the queue while an operator uses it."""
    has_expired = any(map(queue.has_expired, queue.having(WAITING, SCHEDULED)))
    return not has_expired and not (queue.takers() and queue.having(WAITING))


def get(run):
    """Get the first messages, including blocked ones, and acknowledge, reject or only see them."""
    queue = _queue(run, [WAITING])
    if not queue or not _is_calm(queue):
        return
    count, how = run.random.randint(1, 3), run.random.choice(["return", "return", "ack", "reject"])
    if any(letter.target is queue for letter in run.model.letters):
        # Reads from disk take several turns, and refused dead letters arrive between them.
        count = 1
    flags = {"ack": how != "return", "reject": how == "reject"}
    rows = run.ctl("get", name=queue.name, count=count, **flags)
    taken = queue.having(WAITING)[:count]
    assert len(rows) == len(taken), f"got {len(rows)} messages, not {len(taken)}"
    for row, message in zip(rows, taken, strict=True):
        Shown.of_row(row).check(message, queue.rules)
        if how == "ack":
            queue.hand_out(message)
            queue.remove(message)
        elif how == "reject":
            queue.hand_out(message)
            queue.die(message, "rejected")
    run.follow()


def count_matches(run):
    """Count the messages that match a filter, in any state."""
    if queue := _queue(run, [WAITING, DELAYED, SCHEDULED, UNACKNOWLEDGED]):
        where, is_meant = run.random.choice(_selections(run))
        if not where and len(queue.messages) % 2:
            # Some bodies end with a tab as JSON writes it.
            where, is_meant = {"body": "\t"}, lambda content: content.body.endswith(r"\t")
        groups = run.ctl("search_queue", name=queue.name, where=where, by="queue")["groups"]
        found = sum(group["messages"] for group in groups)
        meant = [message for message in queue.messages if is_meant(message.content)]
        assert found == len(meant), f"counted {found}, not {len(meant)}"
        run.follow()


def _pick_results(run, queue, state):
    """Return a filter for one or two search results in a state, and the model's messages."""
    shown = {
        WAITING: ["ready", "blocked"],
    }.get(state, state)
    rows = run.ctl("search_queue", name=queue.name, where={"state": shown})["messages"]
    pairs = list(zip(rows, queue.having(state), strict=True))
    picked = run.random.sample(pairs, min(len(pairs), run.random.choice([1, 2])))
    return {"ref": [row["ref"] for row, _ in picked]}, [message for _, message in picked]


def _timed_state(run):
    return SCHEDULED if rules.SCHEDULE in run.features and run.chance(0.8) else DELAYED


def delete(run):
    """Delete search results that are waiting or delayed."""
    state = run.random.choice([WAITING, WAITING, _timed_state(run)])
    queue = _queue(run, [state])
    if not queue or not queue.having(state) or not _is_calm(queue):
        return
    where, messages = _pick_results(run, queue, state)
    if any(letter.target is queue for letter in run.model.letters):
        # Refused dead letters would take the space between the two deletions.
        where, messages = {"ref": where["ref"][:1]}, messages[:1]
    deleted = run.ctl("delete_messages", name=queue.name, where=where)["messages"]
    assert deleted == len(messages), f"deleted {deleted}, not {len(messages)}"
    for message in messages:
        queue.remove(message)
    run.follow()


def deliver_now(run):
    """Make one delayed or scheduled search result ready."""
    state = _timed_state(run)
    queue = _queue(run, [state])
    if queue and queue.having(state):
        where, messages = _pick_results(run, queue, state)
        contents = [each.content for each in (*queue.counted(), messages[0])]
        displaces = not queue.rules.refuses and queue.exceeds_limits(contents)
        answer = run.ctl("deliver_now", name=queue.name, where={"ref": where["ref"][0]})
        is_released = answer["messages"] > 0
        assert not (is_released and displaces and not queue.consumers), "it displaces a message"
        if not is_released:
            # An expired message that was paged out takes space until the queue has read it.
            assert displaces or (queue.has_limit() and run.model.pages), "the queue has room"
            assert "is full" in answer["warning"]
        elif state == SCHEDULED:
            queue.release(messages[0])
        else:
            queue.put_back(messages[:1])
        run.follow()


def move(run):
    """Move waiting and delayed messages to another queue, or back to their source queues."""
    queue, target = _queue(run, [WAITING, DELAYED, SCHEDULED]), _queue(run)
    if not queue or not _is_calm(queue):
        return
    if target is queue or (queue.name in rules.DEAD_QUEUES and run.chance(0.7)):
        target = None
    (where, is_meant), count = run.random.choice(_selections(run)), run.random.choice([0, 0, 1, 2])
    meant = [
        message
        for message in queue.having(WAITING, DELAYED, SCHEDULED)
        if is_meant(message.content)
    ]
    bodies = [m.content.body for each in run.model.queues.values() for m in each.messages]
    if target and any(bodies.count(message.content.body) > 1 for message in meant):
        return  # two copies of a message in one queue could not be told apart
    homes = {message: target or _home(run, queue, message) for message in meant}
    is_crowded = queue.rules.refuses or (queue.has_limit() and run.model.pages)
    for home in filter(None, homes.values()):
        # A move from disk takes several turns. Dead letters that return between them may be
        # refused, or push out messages that have yet to be moved.
        comes_back = is_crowded and home.rules.dead_letters_to == queue.name
        if home.depends_on_turns() or (home.takers() and home.rules.has_priorities()) or comes_back:
            count = 1
        # Consumers make room between turns, and every limited queue refuses moved messages.
        if home.has_limit() and (home.awaits_commit() or home.consumers):
            count = 1
    # A unique job stays if its target has it, which may be the result of this very move.
    held = [
        message for message, home in homes.items() if home and home.holds_id_of(message.content)
    ]
    if any(
        home and home.rules.held_id_of(each.content) is not None for each, home in homes.items()
    ):
        count = 1
    plan = [(m, home) for m, home in homes.items() if home and m not in held][: count or None]
    looked_at = meant.index(plan[-1][0]) + 1 if count and len(plan) == count else len(meant)
    destination = target.name if target else ""
    # Only its leader knows which unique jobs a target has.
    offered = len(plan) + sum(homes[message].leader != queue.leader for message in held)
    moving = min(offered, count or offered)
    answer = _run_move(run, queue, moving, destination=destination, where=where, count=count)
    expected = {"messages": len(plan), "skipped": sum(not homes[m] for m in meant[:looked_at])}
    run.follow(partial(_follow_move, queue, plan, answer, expected))


def _follow_move(queue, plan, answer, expected, view):
    """Apply a move to the model.

    A message that the target refuses keeps its state, and the move stops soon afterwards.
    """
    # A moved message may be dead-lettered again, and then looks as if it had stayed.
    returned = [m for m, _ in plan if any(shown.is_of(m) for shown in view.deaths)]
    stayed = [m for m, _ in plan if view.find(queue, m.state, m) and m not in returned]
    if answer.get("refused") and queue.broker.order.deviates():
        # Refused dead letters may take the space of the messages that the move holds for a while.
        states = {message: message.state for message, _ in plan}
        for message in states:
            message.state = UNACKNOWLEDGED
        yield
        for message, state in states.items():
            message.state = state
    for message, home in plan:
        if "refused" in expected and message in stayed:
            continue
        assert message in queue.having(WAITING, DELAYED, SCHEDULED), (
            f"{message} left before it was moved"
        )
        # An expired message that was paged out takes space until the queue has read it.
        is_unread = queue.broker.pages and queue.broker.order.deviates()
        if _refuses_move(home, message.content, is_unread):
            expected = {"refused": True}
            continue
        home.append(replace(message.content, link_id=None))
        queue.remove(message)
        yield
    assert expected.items() <= answer.items(), f"the move says {answer}, not {expected}"


def _refuses_move(home, content, is_unread):
    """Return whether a message stays in its source, because a message would be lost otherwise."""

    def is_full():
        return home.exceeds_limits([*(each.content for each in home.counted()), content])

    if home.rules.ttl == 0 and home.rules.dead_letters_to is None:
        return True
    if is_full() and not is_unread:
        home.expire(also_new=True, behind=home.blocked)
    return is_full()


def _home(run, queue, message):
    """Return the queue that last dead-lettered a message, or None if that is `queue` or is gone."""
    home = message.content.death and run.model.queues.get(message.content.death[0])
    return None if home is queue else home


def _run_move(run, queue, moving, **arguments):
    """Run a move and return its result. Check that it never holds more than `moving` messages."""

    def check():
        if not queue.takers():
            held = run.node.memory_node.queue(queue.name).unacked_count - len(
                queue.having(UNACKNOWLEDGED)
            )
            assert held <= moving, f"the move holds {held} messages to move {moving}"

    run.node.between_turns = check
    try:
        return run.ctl("move_messages", name=queue.name, **arguments)
    except ManagementError as error:
        return {"refused": "full" in error.text or "time to live" in error.text, "text": error.text}
    finally:
        run.node.between_turns = lambda: None


def _selections(run):
    """Return move filters, each with an equivalent predicate."""
    name, reason = run.random.choice(rules.WORK_QUEUES), run.random.choice(REASONS)
    everything = ({}, lambda content: True)
    return [
        *[everything] * 3,
        *[({"headers": {rules.GROUP_HEADER: "bob"}}, lambda content: content.group == "bob")] * 2,
        ({"died_in": name}, lambda content: content.death and content.death[0] == name),
        ({"reason": reason}, lambda content: content.death and content.death[1] == reason),
    ]
