"""Differential tests that run the same scenarios on RabbitMQ and amqbroker and compare results."""
