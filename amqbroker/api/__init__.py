"""The HTTP API, the web UI and Prometheus metrics: the equivalent of RabbitMQ's plugins for
them.
"""
