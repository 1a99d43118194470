"""An in-memory cluster with the default `cluster` settings."""

from msgspec.structs import replace

from amqbroker.config.model import Cluster
from tests.support.cluster.memory import ClusterNode, MemoryCluster


class _Node(ClusterNode):
    def _config(self):
        return replace(super()._config(), cluster=self.cluster.settings)


class DefaultCluster(MemoryCluster):
    """A node reads `settings` when it starts. No node is draining."""

    def __init__(self, names="abc", **settings):
        self.settings = Cluster(**settings)
        super().__init__(names, names[-1])
        self.front_name = None
        self.front.is_draining = self.front.node.broker.cluster.is_draining = False
        self.advance(1.0)

    def create_node(self, name):
        return _Node(self, name)
