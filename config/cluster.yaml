# Configuration for a cluster (docs/CLUSTER.md). All nodes share this file, and set their own name and address in the environment:
#
#   AMQBROKER_CLUSTER_NODE=a AMQBROKER_CLUSTER_BIND=10.0.0.1:25672 amqbroker --config cluster.yaml
#
# amqbroker.yaml documents all settings. `amqbroker cluster init` generates a configuration with TLS (docs/PRODUCTION.md).

listeners: ["127.0.0.1:5672"]

cluster:
  name: east
  node: a
  # Anyone who knows the secret can join the cluster. Generate your own with: openssl rand -hex 32
  secret: "change me: whoever knows this is a node"
  zookeeper:
    hosts: ["127.0.0.1:2181"]
