"""Transfers of messages without an AMQP client: moves between queues, and leases."""
