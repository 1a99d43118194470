"""Migrations of generated estates, compared with an undisturbed RabbitMQ.

generator.py derives an estate (model.py) from a seed. deployment.py declares it, and clients.py
runs its publishers and consumers. trial.py follows docs/MOVING.md with one deployment, and compares
its deliveries with those of a second one, which is left alone.
"""
