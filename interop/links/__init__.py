"""Scenarios for shovels and federation that run with amqbroker or RabbitMQ at either end."""
