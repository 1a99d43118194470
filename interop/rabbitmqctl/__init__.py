"""Wrapper scripts for RabbitMQ's command-line tools, and the recorder of their output."""
