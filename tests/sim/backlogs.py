"""One node or all of them crash while a consumer works through a backlog.

Every repeat must be marked as redelivered, and the far end of the backlog must not be.
"""

from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from amqbroker.queues.replication.horizon import WINDOW_DIVISOR
from tests.sim.messages import SlowCluster
from tests.support.cluster.access import channel, queue
from tests.support.cluster.replicas import QUORUM
from tests.support.peer import Message

JOB_COUNT, WINDOW, PREFETCH_MAX = 120, 2, 30
PERSISTENT = Basic.Properties(delivery_mode=2)


def play(seed):
    """Play a whole run, and return the number of unmarked jobs."""
    cluster = SlowCluster(seed, "abc")
    cluster.allow_demotions(False)
    random = cluster.random
    cluster.speed = lambda what: 0.7
    cluster.is_busy = False
    for node in cluster.up():
        node.node.broker.budget.size = WINDOW * WINDOW_DIVISOR
    kind = ("unreplicated", "mirrored", "quorum")[seed % 3]
    if kind == "mirrored":
        set_policy(cluster.administered, "/", "all", "^q$", {"ha-mode": "all"})
    cluster.advance(0.5)
    ch = channel(cluster, random.choice("abc"))
    ch.declare_queue("q", durable=True, arguments=QUORUM if kind == "quorum" else {})
    with ch.peer.one_write():
        for number in range(JOB_COUNT):
            ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    cluster.advance(3.0)
    assert (queue(cluster, "a").placement is None) == (kind == "unreplicated")
    prefetch = random.randint(1, PREFETCH_MAX)
    ch.qos(prefetch)
    cluster.is_busy, cluster.is_well = True, False
    ch.send(Basic.Consume(queue="q"))
    for _ in range(random.randrange(40)):
        cluster.step()
    leader = cluster.nodes[queue(cluster, "a").leader]
    victims = cluster.up() if seed % 2 else [leader]
    delivered = {int(item.body) for _, item in ch.peer.waiting() if isinstance(item, Message)}
    for node in victims:
        node.stop()
    ch.peer.transport.close()
    cluster.is_busy, cluster.is_well = False, True
    cluster.advance(random.choice((0.0, 5.0)))
    for node in victims:
        cluster.begin(node)
    cluster.advance(8.0)
    ch = channel(cluster, "a")
    ch.consume("q", no_ack=True)
    cluster.advance(1.0)
    jobs = [ch.expect_delivery() for _ in range(JOB_COUNT)]
    marked = {int(job.body) for job in jobs if job.redelivered}
    assert delivered <= marked, f"{delivered - marked} came twice, unmarked"
    # The window doubles only when it is used up.
    assert max(marked) < 3 * (prefetch + WINDOW), f"{max(marked)} is marked, but far from the head"
    return JOB_COUNT - len(marked)
