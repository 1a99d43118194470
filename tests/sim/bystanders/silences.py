"""A silent node costs applications only time if it returns, and at most the deadline if not."""

from pamqp.commands import Basic, Channel, Connection

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.management.policies import set_policy
from tests.sim.bystanders import runs
from tests.sim.bystanders.applications import Application
from tests.sim.bystanders.client import POLICIES, VHOST, paused
from tests.sim.features.faults import Faults
from tests.support.cluster.absences import DEADLINE_S, TIMEOUT_S, set_timeout
from tests.support.peer import Message

APPLICATION_COUNT = 12
# The time within which a leader's mirrors have its changes, and within which news spreads.
LAG_S = 1.0


class Run(runs.Run):
    def __init__(self, seed):
        super().__init__(seed, ("abc", "abcd", "abc")[seed % 3])
        cluster, self.faults = self.cluster, Faults(self)
        if seed % 2:
            # A returning node then learns of the failovers in several turns, as with many queues.
            cluster.steps_per_turn = lambda _: 1
        for name, definition in POLICIES.items():
            set_policy(cluster.administered, VHOST, name, f"^{name}", definition)
        self.feeds = [Application(cluster, self.random, n) for n in range(APPLICATION_COUNT)]
        self.step_through(self.faults.wait(4.0))
        self.leaders = {each: each.queue().leader for each in self.feeds}
        self.victim = self.random.choice(cluster.up())

    def finish(self):
        for application in self.feeds:
            application.is_publishing = False
        ended_count = -1
        while ended_count < (count := sum(len(w.ended_at) for e in self.feeds for w in e.workers)):
            ended_count = count
            self.step_through(self.faults.wait(2 * LAG_S))
        return sum(len(each.publisher.answers()[Basic.Ack]) for each in self.feeds)


def play_return(seed):
    """A node pauses or loses one connection, and is back before the deadline."""
    run = Run(seed)
    cluster, random, faults = run.cluster, run.random, run.faults
    seconds, is_pause = random.choice((0.0, 2.6, 5.0, 8.0, TIMEOUT_S - 5.0)), random.random() < 0.5
    cluster.register_is_away, began_at = random.random() < 0.3, cluster.now
    if is_pause:
        run.step_through(faults.hang(run.victim, seconds))
    else:
        run.step_through(faults.cut(run.victim, [faults.other_than(run.victim)], seconds))
    # A leader serves its own clients until it is cut off, which is at its removal if it
    # still reaches the controller.
    doubts = [(began_at - LAG_S, began_at + (0.0 if is_pause else FAILURE_TIMEOUT_S + LAG_S))]
    was_away, cluster.register_is_away, ended_at = cluster.register_is_away, False, cluster.now
    run.step_through(faults.recovery())
    if was_away:
        # A removal that has waited for ZooKeeper races with the node's return, at which a paused
        # node reads what its clients have sent meanwhile.
        doubts.append((began_at if is_pause else ended_at, cluster.now))
    confirmed = run.finish()
    for each in run.feeds:
        _check_unharmed(each, run.leaders[each], doubts)
    return confirmed


def _check_unharmed(application, leader, doubts):
    for client in application.clients():
        harm = client.got((Connection.Close, Channel.Close, Basic.Cancel, Basic.Nack))
        assert not harm, f"{application}: {harm[0].name} {getattr(harm[0], 'reply_text', '')}"
    sent, runs = set(range(1, application.count + 1)), application.runs()
    assert application.is_declared(), f"{application}: a declare is unanswered"
    assert application.publisher.answers()[Basic.Ack] == sent, (
        f"{application}: confirms are missing"
    )
    assert runs.keys() == sent, f"{application} lost {sent - runs.keys()}"
    repeated = {number for number, count in runs.items() if count > 1}
    for worker in application.workers:
        numbers = worker.numbers()
        first_runs = list(dict.fromkeys(numbers))
        assert not application.is_ordered or first_runs == sorted(first_runs), (
            f"{application} is out of order: {numbers}"
        )
        if application.queue().leader != leader:
            # A failover loses the last acknowledgements, and messages that were delivered early.
            is_auto_ack = application.mode == "auto-ack"
            if worker.node.name == leader:
                repeated -= _within(doubts, numbers, worker.ended_at)
            if is_auto_ack or not application.is_quorum:
                # The old leader's last deliveries are still in flight when it falls silent.
                arrivals = [(begin, end + LAG_S) for begin, end in doubts]
                repeated -= _within(arrivals, numbers, worker.arrived_at)
    assert not repeated, f"{application} repeated {repeated}"


def _within(periods, numbers, times):
    timed = list(zip(numbers, times, strict=False))
    return {number for number, at in timed for begin, end in periods if begin <= at <= end}


def play_death(seed):
    """A machine dies, and its workers move to other nodes."""
    run = Run(seed)
    cluster, random, faults, dead = run.cluster, run.random, run.faults, run.victim
    timeout_s = random.choice((0, 10, TIMEOUT_S))
    for node in cluster.up():
        set_timeout(node.broker, timeout_s)
    run.step_through(faults.wait(LAG_S))
    has_copy = {
        e: e.queue().placement is not None or run.leaders[e] != dead.name for e in run.feeds
    }
    cluster.hung.add(dead.name)
    run.step_through(faults.wait(5.0))
    with paused(cluster):
        for application in run.feeds:
            application.move_workers(dead)
    if random.random() < 0.3:
        cluster.administered.cluster.declare_dead(dead.name)
    else:
        run.step_through(faults.wait(DEADLINE_S - TIMEOUT_S + timeout_s - 5.0))
    run.step_through(faults.wait(LAG_S))
    confirmed = run.finish()
    for each in run.feeds:
        _check_recovered(each, dead, has_copy[each])
    faults.kill(dead)
    cluster.begin(dead)
    run.step_through(faults.recovery())
    return confirmed


def _check_recovered(application, dead, has_copy):
    publisher, declarer = application.publisher, application.declarer
    answers = publisher.answers()
    if publisher.node is not dead:
        answered = answers[Basic.Ack] | answers[Basic.Nack]
        assert len(answered) == application.count, f"{application}: a publish is unanswered"
    if declarer.node is not dead:
        assert application.is_declared() or declarer.is_closed(), f"{application}: a declare waits"
    workers = [each for each in application.workers if each.node is not dead]
    for worker in workers:
        has_ended = worker.is_closed() or worker.got(Basic.Cancel)
        assert has_ended or worker.got(Basic.ConsumeOk), f"{application}: a consume waits"
        assert not (has_ended and has_copy and application.outlasts_workers()), (
            f"{application}: a worker has ended"
        )
        numbers = list(dict.fromkeys(worker.numbers()))
        if application.is_ordered and application.requeues_at_once() and has_copy:
            assert numbers == sorted(numbers), f"{application} is out of order: {numbers}"
    if has_copy and application.outlasts_workers():
        done = {number for each in workers for number in each.numbers()}
        for worker in application.workers:
            count = None if application.mode == "auto-ack" else len(worker.ended_at)
            done |= set(worker.numbers()[:count])
        lost = answers[Basic.Ack] - done - {int(each.body) for each in publisher.got(Message)}
        assert application.mode == "auto-ack" or not lost, f"{application} lost {lost}"
