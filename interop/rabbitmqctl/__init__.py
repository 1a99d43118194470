"""Tests with RabbitMQ's command-line tools, and with third-party tools that call them."""
