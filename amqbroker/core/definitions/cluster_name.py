"""The name by which a cluster or single broker is known to clients and to other clusters.

The name appears in the handshake, the HTTP API and the metrics. Federation relies on it to detect
loops and to name its upstream queues, so federated clusters need distinct names.
"""

import json
from typing import TYPE_CHECKING, Final

from amqbroker.config import ServerProperties

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# The name of the global parameter that holds the cluster name.
CLUSTER_NAME_PARAMETER: Final = "cluster_name"
DEFAULT_CLUSTER_NAME: Final = ServerProperties().cluster_name
NAME_BYTES_MAX: Final = 255


def cluster_name(broker: Broker) -> str:
    """Return the cluster name.

    The global parameter takes precedence, then a name configured in `server_properties`, then
    `cluster.name`.
    """
    stored = broker.global_parameters.get(CLUSTER_NAME_PARAMETER)
    if stored is not None:
        # A parameter can hold any JSON value, but the name must fit into a handshake frame.
        encoded = str(json.loads(stored)).encode("utf-8", "replace")
        return encoded[:NAME_BYTES_MAX].decode("utf-8", "ignore")
    properties = broker.config.server_properties
    configured = properties.extra.get("cluster_name", properties.cluster_name)
    if configured == DEFAULT_CLUSTER_NAME and broker.config.cluster.name:
        return broker.config.cluster.name
    return configured
