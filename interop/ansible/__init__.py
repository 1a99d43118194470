"""Ansible's RabbitMQ modules, run against `amqbroker rabbitmqctl`."""
