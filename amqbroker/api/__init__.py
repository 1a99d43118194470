"""The HTTP API, the web UI and Prometheus metrics, modelled on RabbitMQ's plugins."""
