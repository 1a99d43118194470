"""Migrations from a real RabbitMQ, under crashes and under live traffic, and their rollbacks."""
