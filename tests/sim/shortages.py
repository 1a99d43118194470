"""A queue that has too few in-sync replicas drops no publish whose publisher cannot be told.

Two nodes stop, and one returns with a slow disk. Meanwhile, the clients of every running node
publish, with and without confirms, and through queues whose overflow is dead-lettered. At the
end, a node is cut off, and is stopped before its last publishes are replicated.
"""

from random import Random

from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import channel, queue
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.replicas import QUORUM, in_sync
from tests.support.messages import PERSISTENT

ARGUMENTS = ({}, QUORUM, {"x-max-priority": 3}, {"x-max-length": 10**6})
MODES = ("plain", "confirms", "drop-head", "reject-publish-dlx")
OVERFLOWING = {"x-max-length": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}


class Publisher:
    def __init__(self, cluster, node, mode):
        self.channel = channel(cluster, node)
        self.name, self.key = f"{node} {mode}".encode(), "q"
        self.sent = []
        if mode == "confirms":
            self.channel.confirm()
        elif mode != "plain":
            self.key = self.name.decode()
            self.channel.declare_queue(self.key, arguments={**OVERFLOWING, "x-overflow": mode})

    def publish(self):
        self.sent.append(b"%s %d" % (self.name, len(self.sent)))
        self.channel.publish(self.sent[-1], key=self.key, properties=PERSISTENT)

    def accepted(self):
        """Return the bodies without a nack."""
        refused, answered = set(), set()
        for _, answer in self.channel.peer.waiting():
            if not isinstance(answer, Basic.Ack | Basic.Nack):
                continue
            tag = answer.delivery_tag
            tags = (set(range(1, tag + 1)) if answer.multiple else {tag}) - answered
            answered |= tags
            refused |= tags if isinstance(answer, Basic.Nack) else set()
        return [body for tag, body in enumerate(self.sent, 1) if tag not in refused]


def _restart_while_cut_off(cluster, random, publishers):
    node = random.choice(list("abcd"))
    publisher = Publisher(cluster, node, "plain")
    publisher.name += b" cut off"
    publishers.append(publisher)
    cluster.cuts = {frozenset((node, other)) for other in "abcd" if other != node}
    for _ in range(5):
        publisher.publish()
        cluster.advance(0.1)
    cluster.advance(random.choice((0.0, 4.0)))
    # A real node gives up on its peers too.
    stopping = cluster.nodes[node]
    stopping.node.shut_down("shutdown", cluster.now)
    cluster.advance(random.choice((0.1, 5.0)))
    stopping.node.stop(cluster.now)
    cluster.run()
    stopping.stop()
    cluster.cuts = set()
    cluster.nodes[node].start()
    cluster.advance(5.0)


def _declare(cluster, random):
    """Declare a queue that is one replica short if two stop, and cannot get another one."""
    arguments = random.choice(ARGUMENTS)
    if arguments == QUORUM:
        arguments, policy = QUORUM | {"x-quorum-initial-group-size": 4}, {"min-in-sync": 3}
    else:
        names = [f"node-{node}" for node in ("b", *random.sample("acd", 2))]
        policy = {"ha-mode": "nodes", "ha-params": names}
    set_policy(cluster.administered, "/", "fixed", "^q$", policy)
    channel(cluster, "b").declare_queue("q", durable=True, arguments=arguments)
    cluster.advance(3.0)


def play(seed):
    """Return the number of messages that arrived."""
    random = Random(seed)
    cluster = DefaultCluster("abcd")
    _declare(cluster, random)
    replicas = in_sync(cluster)
    stopped = random.sample(replicas, 2)
    running = [node for node in "abcd" if node not in stopped]
    publishers = [Publisher(cluster, node, mode) for node in running for mode in MODES]

    def publish_for(seconds):
        for _ in range(int(seconds * 5)):
            # A delay leaves publishes in flight behind a refused one.
            cluster.late = {tuple(random.sample(running, 2))}
            for each in random.choices(publishers, k=6):
                each.publish()
            cluster.late = set()
            cluster.advance(0.2)

    for node in stopped:
        cluster.nodes[node].stop()
        publish_for(random.choice((0, 1, 5)))
    publish_for(8)
    assert len(in_sync(cluster, running[0])) == len(replicas) - 2
    cluster.slow_disks = {stopped[0]}
    cluster.nodes[stopped[0]].start()
    publish_for(1)
    cluster.slow_disks = set()
    publish_for(4)
    cluster.nodes[stopped[1]].start()
    cluster.advance(3.0)
    _restart_while_cut_off(cluster, random, publishers)
    arrived = channel(cluster, queue(cluster, running[0]).leader).get_bodies("q")
    for each in publishers:
        accepted = each.accepted()
        wanted = set(accepted)
        assert [body for body in dict.fromkeys(arrived) if body in wanted] == accepted, each.name
    return len(arrived)
