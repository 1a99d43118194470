"""Makes a node of a `MemoryCluster` announce another release."""

from amqbroker import __version__
from amqbroker.releases import OLDEST_PEER_RELEASE, release_name, release_of

CURRENT_RELEASE = release_of(__version__)
PREVIOUS_VERSION = f"{release_name(OLDEST_PEER_RELEASE)}.0"


def run_version(cluster, node, version, away_s=1.0):
    """Restart a node with another version of the broker."""
    cluster.nodes[node].stop()
    cluster.advance(away_s)
    cluster.nodes[node].start()
    cluster.nodes[node].node.cluster.version = version
    cluster.advance(5.0)
