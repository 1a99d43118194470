"""A migration from a real RabbitMQ under crashes, and its rollback."""
