"""The names of the RabbitMQ plugins whose features are built into this broker."""

from __future__ import annotations

from typing import Final

PLUGINS: Final = (
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    "rabbitmq_event_exchange",
    "rabbitmq_management",
    "rabbitmq_management_agent",
    "rabbitmq_prometheus",
    "rabbitmq_sharding",
    "rabbitmq_web_dispatch",
)
