"""The names of the RabbitMQ plugins whose features are built into this broker."""

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from amqbroker.config import Config

# Enabling it lets every permitted user read the events, as `auth.event_readers: permitted` does.
EVENT_PLUGIN: Final = "rabbitmq_event_exchange"
PLUGINS: Final = (
    "rabbitmq_auth_backend_http",
    "rabbitmq_auth_backend_oauth2",
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    EVENT_PLUGIN,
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


def plugin_names(text: str) -> list[str]:
    """Return the names in a file of enabled plugins."""
    return re.findall(r"\w+", re.sub("%.*", "", text))


def missing_settings(config: Config) -> dict[str, str]:
    """Map each plugin whose feature is off to the setting that turns it on."""
    http, auth = config.management, config.auth
    features = (
        ("auth_backend_http", "auth.http.user_path", auth.http.user_path),
        ("auth_backend_oauth2", "auth.oauth.resource_server_id", auth.oauth.is_enabled()),
        ("auth_mechanism_ssl", "tls.mechanisms", config.allows_certificate_login()),
        ("management", "management.listeners", http.listeners or http.tls_listeners),
        ("prometheus", "management.metrics_listeners", http.metrics_listeners),
    )
    return {f"rabbitmq_{name}": setting for name, setting, is_on in features if not is_on}
