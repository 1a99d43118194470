"""Puppet's RabbitMQ module, run against `amqbroker rabbitmqctl`."""
