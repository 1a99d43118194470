"""Plays a seed: rounds of faults, each followed by probes and sometimes by an operator."""

from functools import partial
from random import Random

from tests.sim.answers import WAIT_S_MAX, answered
from tests.sim.service.applications import FANOUT, Applications, Consumer
from tests.sim.service.cluster import DISK_FREE_LIMIT, ServiceCluster
from tests.sim.service.expectations import Expectations
from tests.sim.service.faults import Faults
from tests.sim.service.operator import Operator
from tests.support.cluster.replicas import QUORUM

ROUNDS = 3
# The time from the last fault to the probes. It covers a removal and the longest wait to rejoin.
GRACE_S = 12.0
PROBE_S = 6.0
IDLE_TICK_S = 0.25
ARCHIVES = 8
ARCHIVE_MESSAGES, ARCHIVE_MESSAGE_BYTES = 3, 100_000
ARCHIVE_BYTES = ARCHIVE_MESSAGES * ARCHIVE_MESSAGE_BYTES
# Added replicas may take half of the room. The rest of this share allows for rounding.
ROOM_SHARE_MAX = 0.6


class Run:
    """With `is_upgraded`, the cluster begins with one replica per queue, long backlogs and a small
    disk. It gets the default settings in a rolling restart, as in an upgrade.
    """

    def __init__(self, seed, *, is_upgraded):
        random = self.random = Random(f"service {seed} {is_upgraded}")
        settings = {"copies": 1} if is_upgraded else {}
        cluster = self.cluster = ServiceCluster("abcde" if seed % 2 else "abc", **settings)
        applications = self.applications = Applications(cluster, random)
        cluster.on_tick = applications.step
        self.faults = Faults(cluster, random, applications, Random(f"alarms {seed}"))
        self.operator = Operator(cluster, random, applications, self.faults)
        self.expected = Expectations(cluster)
        self.archives, self.small_node, self.room = [], None, 0
        self.unknown_names, self.probe_count = set(), 0
        nodes = list(cluster.nodes.values())
        homes = random.sample(nodes, random.randint(1, 2) if is_upgraded else 3)
        applications.declare(homes[0], "work", {})
        for number, node in enumerate(homes):
            # A quorum queue would have had three replicas before the upgrade.
            is_quorum = not is_upgraded and random.random() < 0.3
            applications.declare(node, f"orders.{number}", QUORUM if is_quorum else {})
        for number, node in enumerate(homes[-2:]):
            applications.declare_retries(node, f"retries.{number}", "work")
        applications.busy_queues = list(applications.declarations)
        if is_upgraded:
            self.upgrade(homes)
        cluster.wait(2.0)

    def upgrade(self, homes):
        cluster, random, applications = self.cluster, self.random, self.applications
        for number in range(ARCHIVES):
            self.archives.append(f"archive.{number}")
            node = random.choice(homes)
            applications.declare(node, self.archives[-1], {})
            # The first message is small, because it may be sent before the login has ended.
            for size in (0, *[ARCHIVE_MESSAGE_BYTES] * ARCHIVE_MESSAGES):
                applications.publish(node, self.archives[-1], size=size)
                cluster.tick()
        assert all(each.answer == "confirmed" for each in applications.publishes.values())
        small = self.small_node = random.choice([e for e in cluster.up() if e not in homes])
        self.room = random.choice((1.5, 4.5, 8.5)) * ARCHIVE_BYTES
        small.capacity = int(small.used_bytes() + DISK_FREE_LIMIT + self.room)
        self.expected.cramped = {(small.name, each) for each in self.archives}
        cluster.note(f"upgrade; {small.name} has room for {self.room / ARCHIVE_BYTES} archives")
        cluster.use_default_settings()
        for node in random.sample(cluster.up(), len(cluster.nodes)):
            self.faults.restart(node)
            cluster.wait(GRACE_S, node.accepts_clients)
            cluster.wait(1.0)
        cluster.wait(GRACE_S, tick_s=IDLE_TICK_S)

    def play(self):
        """Return the number of confirmed messages. Fail with every kind of violation."""
        cluster, random, applications = self.cluster, self.random, self.applications
        self.probe()
        for _ in range(ROUNDS):
            applications.subscribe()
            applications.is_active = True
            cluster.wait(1.0)
            self.operator.skip_logs()
            self.faults.strike()
            self.settle_and_probe()
            if random.random() < 0.5:
                self.await_answers()
            if random.random() < 0.85 and self.operator.follow_advice():
                self.settle_and_probe()
            self.faults.repair(random.choice((1.0, 1.0, 0.5)))
            cluster.wait(random.choice((0.5, 4.0, GRACE_S)), tick_s=IDLE_TICK_S)
        self.faults.repair()
        self.settle_and_probe()
        self.check_losses()
        self.check_shared_queues()
        self.check_logs()
        problems = [*cluster.findings.values(), "after: " + "; ".join(cluster.history)]
        assert not cluster.findings, "\n    ".join(["", *problems])
        return sum(each.answer == "confirmed" for each in applications.publishes.values())

    def settle_and_probe(self):
        self.cluster.wait(GRACE_S / 2, tick_s=IDLE_TICK_S)
        self.applications.is_active = False
        self.cluster.wait(GRACE_S / 2, tick_s=IDLE_TICK_S)
        self.probe()

    def await_answers(self):
        """Let the faults last until each request is answered or overdue."""
        cluster = self.cluster

        def is_over():
            transports = [each for node in cluster.up() for each in node._connections.values()]
            waits = [wait for each in transports for _, wait in each.waits(cluster.now)]
            return all(wait > WAIT_S_MAX + 1 for wait in waits)

        cluster.wait(WAIT_S_MAX + 2, is_over, IDLE_TICK_S)

    # Check B.

    def probe(self):
        """Use every queue from every node, and check those that could be served."""
        cluster, applications, expected = self.cluster, self.applications, self.expected
        cluster.note("probe")
        self.probe_count += 1
        began_at, nodes = cluster.now, cluster.accepting()
        deliveries, consumers, readers = [], [], {}
        for queue in applications.busy_queues if nodes else ():
            if applications.target_of(queue) == queue:
                able = [node for node in nodes if expected.can_deliver(node, queue)]
                readers[queue] = self.random.choice(able or nodes)
                consumers.append(applications.consume(readers[queue], queue))
        for queue in applications.busy_queues if nodes else ():
            publish = applications.publish(self.random.choice(nodes), queue, has_confirms=False)
            deliveries += [publish] * self._must_arrive(publish, readers)
        confirms, mixed = self._publish_with_confirms(nodes)

        def is_over():
            is_answered = all(each.answer for each in confirms + mixed)
            return is_answered and all(each.is_delivered for each in deliveries)

        cluster.wait(1.0)
        cluster.wait(PROBE_S - 1.0, is_over)
        if self._judge_confirms(confirms, "B no confirm"):
            self._judge_confirms(mixed, "B no confirm behind another queue's")
        self._judge_deliveries(deliveries)
        applications.close_channel(f"probe {self.probe_count}")
        for consumer in consumers:
            consumer.is_unwanted = True
        self.check_readiness()
        self.check_disks()
        self.check_subscribers(began_at)
        self.check_names()

    def _publish_with_confirms(self, nodes):
        """Return the publishes that must be confirmed: those on new channels, and those that follow
        other queues' publishes, which may have to wait.
        """
        applications, confirms, mixed = self.applications, [], []
        for node in nodes:
            able = []
            archives = [each for each in self.archives if self.random.random() < 0.4]
            for queue in applications.busy_queues + archives:
                if self.expected.can_confirm(node, queue):
                    able.append(queue)
                    confirms.append(
                        applications.publish(node, queue, channel=f"probe {self.probe_count}")
                    )
                else:
                    applications.publish(node, queue)
            if able:
                mixed.append(applications.publish(node, self.random.choice(able)))
        return confirms, mixed

    def _must_arrive(self, publish, readers):
        target, expected = self.applications.target_of(publish.queue), self.expected
        # A quorum queue delivers only replicated messages.
        is_quorum = self.applications.declarations[target].arguments == QUORUM
        can_serve = expected.can_confirm if is_quorum else expected.can_deliver
        source = publish.node.queues().get(publish.queue)
        return (
            source is not None
            and can_serve(publish.node, publish.queue)
            and can_serve(readers[target], target)
            and (
                not self.cluster.register_is_away
                or can_serve(self.cluster.nodes[source.leader], target)
            )
        )

    def _judge_confirms(self, publishes, kind):
        """Return whether all were confirmed."""
        kind += " without ZooKeeper" * self.cluster.register_is_away
        for each in publishes:
            if each.answer == "confirmed":
                self.expected.on_served(each.queue)
            else:
                target, answer = self.expected.describe(each.queue), each.answer or "unanswered"
                self.cluster.report(kind, f"{each} to {target} is {answer}")
        return all(each.answer == "confirmed" for each in publishes)

    def _judge_deliveries(self, deliveries):
        report, describe = self.cluster.report, self.expected.describe
        for each in deliveries:
            target = self.applications.target_of(each.queue)
            if not each.is_delivered and target == each.queue:
                report("B no delivery", f"{each} is not delivered from {describe(target)}")
            elif not each.is_delivered:
                route = f"from {describe(each.queue)} to {describe(target)}"
                report("B no dead letter", f"{each} does not get {route}")

    def check_readiness(self):
        cluster, expected = self.cluster, self.expected
        for node in cluster.up():
            is_able = all(expected.can_deliver(node, e) for e in self.applications.declarations)
            if is_able and (reason := node.unready_reason()):
                cluster.report("B not ready", f"node {node.name}: {reason}")

    def check_disks(self):
        cluster, node = self.cluster, self.small_node
        if node is None or node not in cluster.up():
            return
        if node.broker.alarms.disk_is_low:
            cluster.report("B disk alarm", f"replicas have filled the disk of node {node.name}")
        # Only the archives' messages are padded.
        share = node.stored().count(b">".ljust(100)) * ARCHIVE_MESSAGE_BYTES / self.room
        # In a larger cluster, a node also takes the replicas that others have lost.
        if len(cluster.nodes) == 3 and share > ROOM_SHARE_MAX:
            cluster.report("B disk share", f"new replicas take {share:.0%} of {node.name}'s room")

    # Check A.

    def _is_calm(self):
        cluster = self.cluster
        is_silent = cluster.hung or cluster.cuts or cluster.lagging or cluster.register_is_away
        return not is_silent and cluster.controller() is not None

    def check_subscribers(self, until):
        """Check that a subscriber has every confirmed broadcast, unless it was closed or cancelled.

        A node that crashes may lose the broadcasts that it keeps for a silent node.
        """
        applications = self.applications
        for kind, subscriber in applications.subscribers.items() if self._is_calm() else ():
            if subscriber.has_ended or subscriber.began_at is None:
                continue
            missed = [
                each
                for each in applications.broadcasts
                if each.answer == "confirmed" and subscriber.began_at < each.sent_at < until
                if each.body not in subscriber.bodies
                and (each.node, each.life) not in applications.crashed
            ]
            if missed:
                text = f"the consumer of '{kind}' on {subscriber.node.name} is not told"
                text += f" that it has missed {len(missed)} broadcasts, such as {missed[0]}"
                self.cluster.report("A missed broadcast", text)

    def check_shared_queues(self):
        """Check that a non-durable queue that still exists has had every confirmed broadcast since
        the last crash, even if its consumer was closed meanwhile.
        """
        cluster, applications = self.cluster, self.applications
        if not (self._is_calm() and cluster.accepting()):
            return
        ids = {each.id for each in cluster.controller().queues().values()}

        def missed():
            return [
                (name, each)
                for each in applications.broadcasts
                if each.answer == "confirmed" and each.sent_at > applications.last_crash_at
                for queue_id, name in each.targets.items()
                if queue_id in ids and name not in each.sources
            ]

        for name in dict(missed()):
            applications.add(Consumer(cluster.accepting()[0], applications.publishes, name))
        if not cluster.wait(PROBE_S, lambda: not missed(), IDLE_TICK_S):
            name, first = missed()[0]
            text = f"'{name}' has missed {len(missed())} broadcasts, such as {first}"
            cluster.report("A lost broadcast", text)

    def check_losses(self):
        cluster, applications = self.cluster, self.applications

        def lost():
            return [
                each
                for each in applications.publishes.values()
                if each.answer == "confirmed" and each.queue != FANOUT
                if not (each.is_delivered or each.is_given_up)
            ]

        if not cluster.accepting():
            cluster.report("B not ready", "no node accepts clients after all repairs")
            return
        for queue in dict.fromkeys(applications.target_of(each.queue) for each in lost()):
            applications.consume(self.random.choice(cluster.accepting()), queue)
        if not cluster.wait(WAIT_S_MAX, lambda: not lost(), IDLE_TICK_S):
            first = lost()[0]
            text = f"{len(lost())} confirmed messages, such as {first}"
            cluster.report("A lost", f"{text} in {self.expected.describe(first.queue)}")

    def check_logs(self):
        """Check that no node reports damage, because no disk has any."""
        for node in self.cluster.nodes.values():
            for line in node.log_lines:
                if "damaged" in line:
                    self.cluster.report("false damage", f"node {node.name} has logged: {line}")

    # Check C.

    def check_names(self):
        """Check that each server-named queue is known to a client, or was declared by one that got
        no reply.
        """
        applications, controller = self.applications, self.cluster.controller()
        if not self._is_calm():
            return
        names = {name for name in controller.queues() if name.startswith("amq.gen")}
        unknown = names - applications.known_names - self.unknown_names
        if len(unknown) > applications.interrupted_count + applications.open_declarations():
            self.cluster.report(
                "C unknown queue", f"no client knows {len(unknown)} queues, such as {min(unknown)}"
            )
        self.unknown_names |= unknown
        if len(self.cluster.up()) == len(self.cluster.nodes):
            applications.interrupted_count = 0


def play(seed, *, is_upgraded):
    with answered():
        return Run(seed, is_upgraded=is_upgraded).play()


KINDS = {
    "service": partial(play, is_upgraded=False),
    "service-upgrades": partial(play, is_upgraded=True),
}
