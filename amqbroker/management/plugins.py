"""The names of the RabbitMQ plugins whose features are built into this broker."""

from __future__ import annotations

from typing import Final

PLUGINS: Final = (
    "rabbitmq_auth_backend_http",
    "rabbitmq_auth_backend_oauth2",
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    "rabbitmq_event_exchange",
    "rabbitmq_federation",
    "rabbitmq_federation_management",
    "rabbitmq_management",
    "rabbitmq_management_agent",
    "rabbitmq_prometheus",
    "rabbitmq_sharding",
    "rabbitmq_shovel",
    "rabbitmq_shovel_management",
    "rabbitmq_web_dispatch",
)
# These extend the plugins above. RabbitMQ's files may name them, but listings omit them.
UNLISTED_PLUGINS: Final = (
    "rabbitmq_auth_backend_cache",
    "rabbitmq_exchange_federation",
    "rabbitmq_federation_common",
    "rabbitmq_federation_prometheus",
    "rabbitmq_queue_federation",
    "rabbitmq_shovel_prometheus",
)
