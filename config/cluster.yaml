# One node of a cluster (docs/CLUSTER.md). All nodes share this file; what differs is in the environment of each:
#
#   AMQBROKER_CLUSTER_NODE=a AMQBROKER_CLUSTER_BIND=10.0.0.1:25672 amqbroker --config cluster.yaml
#
# amqbroker.yaml shows every other setting. `make cluster` starts three nodes on this machine with this file.

listeners: ["127.0.0.1:5672"]

cluster:
  name: east
  node: a
  # Durable classic queues, such as Celery's, are replicated like quorum queues. The default is one copy.
  copies: 3
  # openssl rand -hex 32 makes one of your own.
  secret: "change me: whoever knows this is a node"
  zookeeper:
    hosts: ["127.0.0.1:2181"]
