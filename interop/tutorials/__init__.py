"""Follows the tutorials for pika and aio-pika as a reader does."""
