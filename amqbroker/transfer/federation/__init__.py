"""Federation: exchanges and queues that fetch messages from their counterparts in other brokers.

An *upstream* is a broker to fetch from, defined by a runtime parameter (upstreams.py). A policy
selects the upstreams of an exchange or queue, and each pair of object and upstream gets one link
(provider.py). The link runs here, in the *downstream* broker, and is an ordinary client of the
upstream. Names and headers are RabbitMQ's, so either end can be a RabbitMQ broker.

- A federated exchange receives a copy of each upstream message that matches its bindings
  (exchange_links.py).
- A federated queue takes upstream messages while its own consumers are idle (queue_links.py).
- A queue in its home cluster takes all messages from its outboxes (queue_links.py,
  core/topology/partition_homes.py).
"""
