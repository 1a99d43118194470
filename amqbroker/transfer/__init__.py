"""Message transfers that need no AMQP connection: moves between queues, and leases."""
