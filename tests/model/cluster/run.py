"""One run on a cluster, and the steps that only such runs have."""

from random import Random

from pamqp.commands import Basic

from tests.model import clients, operators
from tests.model.channel import ACK
from tests.model.cluster import bursts
from tests.model.cluster.differences import ClusterBroker
from tests.model.cluster.network import node_of
from tests.model.cluster.nodes import Cluster
from tests.model.cluster.shares import Shares
from tests.model.rules import QUEUES, Policy
from tests.model.run import Run

# Some runs have only these features, because most others keep backlogs short.
PLAIN_FEATURES = ["quorum", "single consumer", "priorities", "delivery limit", "dead letters"]


class ClusterRun(Run):
    """Three nodes, the model, and connections to random nodes."""

    def __init__(self, random, **options):
        self.copies = random.choice([1, 2, 3])
        self.shares = Shares()
        super().__init__(random, **options)
        self.tell(f"node a is the controller, and classic queues have {self.copies} replicas")

    def choose_features(self):
        if self.chance(0.4):
            self.features = self.random.sample(PLAIN_FEATURES, 2)
            self.tell(f"features instead: {self.features}")

    def mirror_all(self):
        """Mirror the classic queues, durable or not, by a policy that overrides the others."""
        policy = Policy("mirrors", "", 9, {"ha-mode": "all"})
        self.ctl("set_operator_policy", **vars(policy), apply_to="queues")
        self.model.operator_policies[policy.name], self.model.mirrors_all = policy, True

    def create_node(self):
        return Cluster(Random(self.random.random()), copies=self.copies, pages=self.pages)

    def create_model(self):
        return ClusterBroker(pages=self.pages, copies=self.copies)

    def begin_step(self, seed):
        super().begin_step(seed)
        self.node.network.random.seed(f"network {seed}")
        self.node.network.change_speeds()

    def open_channel(self, connection=None):
        channel = super().open_channel(connection)
        channel.node = node_of(self.wires[channel].peer).name
        return channel

    def _compare(self, view):
        for name, queue in self.model.queues.items():
            leader = self.node.network.queue(name).leader
            if leader != queue.leader:
                queue.leader, queue.inherited_arrivals = leader, queue.arrivals
            view.check_figures(queue)
        self.shares.check(self.model)
        self._check_clients(view)
        for name, queue in self.model.queues.items():
            horizons = [line.horizon for line in self.node.network.queue(name).lines()]
            queue.has_horizon = any(each and each._is_set() for each in horizons)


def declare_all(run):
    """Declare the queues through connections to random nodes, which become their leaders."""
    run.choose_features()
    while len({channel.node for channel in run.model.channels}) < 2 or len(run.peers) < 3:
        run.open_channel()
    for name in QUEUES:
        run.random.shuffle(run.model.channels)
        clients.declare(run, name)


def work(run):
    """Consume from several queues under one prefetch limit, as a Celery worker does."""
    channel = run.pick(each for each in run.model.channels if not each.transaction)
    if not channel:
        return
    clients.set_prefetch(run, channel, run.random.choice([1, 2, 4]), is_global=True)
    for queue in clients.usable_queues(run, channel)[:3]:
        if all(each.channel is not channel for each in queue.consumers):
            clients.start_consumer(run, channel, queue)
        for _ in range(2):
            clients.publish_to(run, channel, queue)
    for _ in range(10):
        if tag := run.pick(channel.unacked):
            run.call(channel, Basic.Ack(tag))
            channel.settle(tag, False, ACK)
            run.follow()


# Changes to the relative frequencies of a single node's steps.
WEIGHTS = {
    operators.restart: 0,
    operators.export_and_import: 0,
    clients.open_channel: 5,
    clients.declare: 6,
    clients.qos: 3,
    work: 1.5,
    clients.select: 1,
    bursts.play: 35,
}
