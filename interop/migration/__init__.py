"""A migration from a real RabbitMQ under crashes, and the rollback of its definitions."""
