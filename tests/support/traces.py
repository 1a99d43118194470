"""In-memory nodes that trace messages, and the headers that make them do so."""

from msgspec.structs import replace

from amqbroker.config.model import Tracing
from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.node import MemoryNode

PARENT_ID = "00f067aa0ba902b7"
# In-memory nodes have no exporter, so nothing is sent to this endpoint.
TRACING = Tracing("http://127.0.0.1:4318")


def sampled(number=1):
    """Return the headers of a message in the sampled trace with this number."""
    return {"traceparent": f"00-{number:032x}-{PARENT_ID}-01"}


def take_stages(node):
    """Take a node's ended stages."""
    return node.broker.context.traces.take(1_000_000)


def outline(stages):
    """Return the name, queue and outcome of each stage."""
    return [(stage.name, stage.subject.queue, stage.outcome) for stage in stages]


class TracingNode(MemoryNode):
    @staticmethod
    def _config():
        return replace(MemoryNode._config(), tracing=TRACING)


class TracingClusterNode(ClusterNode):
    def _config(self):
        return replace(super()._config(), tracing=TRACING)


class TracingCluster(MemoryCluster):
    def create_node(self, name):
        return TracingClusterNode(self, name)
