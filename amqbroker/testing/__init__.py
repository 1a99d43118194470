"""Brokers inside your test: in this process, each in a thread of its own, on free ports.

    from amqbroker.testing import broker, cluster

    with broker() as amqp:
        connection = pika.BlockingConnection(pika.URLParameters(amqp.url))

    with cluster(nodes=3) as nodes:
        connection = pika.BlockingConnection(pika.URLParameters(nodes.urls[0]))
        nodes.stop(1)

They are what `amqbroker serve` starts, not imitations. Their data lies in temporary folders that go
with them, unless `data_dir` is given. For pytest there is the fixture `amqp_broker`.
"""

from amqbroker.testing.brokers import Broker, broker
from amqbroker.testing.clusters import Cluster, cluster
from amqbroker.testing.inspection import Message, Totals

__all__ = ["Broker", "Cluster", "Message", "Totals", "broker", "cluster"]
