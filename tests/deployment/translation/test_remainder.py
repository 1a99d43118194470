"""How `translate-config` reports plugins, and keys that have no amqbroker equivalent."""

import pytest

from tests.deployment.translation.examples import TLS


@pytest.mark.parametrize(
    ("line", "verdict"),
    [
        ("tcp_listen_options.backlog = 128", None),
        ("consumer_disconnected_timeout = 60000", None),
        ("prometheus.tcp.max_connections = 100", None),
        ("management.tcp.max_connections = 100", None),
        ("management.ssl.max_connections = 100", None),
        ("management.restrictions.operator_policy_changes.disabled = false", None),
        ("management.restrictions.operator_policy_changes.disabled = true", "unsafe"),
        ("default_policies.operator.a.classic_queues.ha_mode = all", "unsafe"),
        ("auth_backend.1 = http", "unsafe"),
        ("management.ssl.unheard_of = 1", "unsafe"),
        ("mqtt.allow_anonymous = false", "unsupported"),
        ("default_users.ann.password = pw", "unsupported"),
        ("vhost_max = 5", "unsupported"),
    ],
)
def test_a_key_without_a_counterpart_is_ignored_unsupported_or_unsafe(translate, line, verdict):
    outcome = translate(line, "management.ssl.certfile = web.pem")
    reported = {
        name: outcome.keys(name) for name in ("unsafe", "unsupported") if outcome.keys(name)
    }
    assert reported == ({verdict: [line.split()[0]]} if verdict else {})


def test_unavailable_plugins_are_unsupported_or_unsafe(translate):
    assert "built-in deduplication" in translate(plugins=["message_deduplication"]).messages
    outcome = translate(plugins=["shovel", "mqtt", "trust_store", "firewall"])
    assert outcome.keys("unsupported") == ["rabbitmq_mqtt"]
    assert outcome.keys("unsafe") == ["rabbitmq_trust_store", "rabbitmq_firewall"]


@pytest.mark.parametrize(
    "line",
    [
        "prometheus.filter_aggregated_queue_metrics_pattern = ^amq",
        "log.connection.level = error",
        "log.console = false",
        "log.console.formatter.json.field_map = time:ts",
        "reverse_dns_lookups = true",
        "tcp_listen_options.keepalive = true",
        "cluster_tags.region = east",
        "prevent_startup_if_node_was_reset = true",
        "raft.data_dir = /fast",
        "shovel.topology.predeclared = true",
        "event_exchange.protocol = amqp_1_0",
    ],
)
def test_a_key_whose_absence_is_noticeable_is_reported(translate, line):
    outcome = translate(line)
    assert (outcome.code, outcome.keys("warning")) == (0, [line.split()[0]])


@pytest.mark.parametrize(
    ("line", "verdict"),
    [
        ("listeners.startup_delay = 0", None),
        ("listeners.startup_delay = 5", "warning"),
        ("channel_tx_message_max = infinity", None),
        ("channel_tx_message_max = 100", "unsupported"),
        ("channel_interceptor.priorities.rabbit_sharding_interceptor = 1", None),
        ("policies.max_definition_size = 1024", "unsupported"),
        ("runtime_parameters.global.max_name_length = 64", "unsupported"),
        ("sole_connection.tick_interval = 100", "unsupported"),
        ("amqp10_client.ssl_options.verify = verify_peer", "unsupported"),
        ("amqp_client.ssl_options.verify = verify_peer", None),
        ("amqp_client.ssl_options.cacertfile = ca.pem", "unsafe"),
        ("ssl_options.supported_groups.1 = x25519", "unsafe"),
        ("quorum_queue.member_placement_tag = zone", "warning"),
        ("log.user.level = error", "warning"),
        ("event_exchange.runtime_parameters.include_value = true", None),
        ("event_exchange.runtime_parameters.include_value = false", "warning"),
        ("management.headers.referrer_policy = no-referrer", None),
        ("management.headers.referrer_policy = origin", "warning"),
        ("management.http.hide_allow_header = true", "warning"),
        ("management.definitions.require_json_extension = false", None),
        ("management.definitions.require_json_extension = true", "unsupported"),
        ("management.credential_encryption_secret = s", "unsupported"),
        ("management.polling_consumer.max_messages = 10", "unsupported"),
        ("management.listeners.ssl.1 = 15673", "unsupported"),
        ("prometheus.listeners.ssl.1 = 15693", "unsupported"),
        ("http_dispatch.access_log_dir = /logs", "unsupported"),
    ],
)
def test_a_key_of_rabbitmq_4_4_is_known(translate, line, verdict):
    outcome = translate(line, *TLS, plugins=["management", "prometheus"])
    key = line.split()[0]
    found = [name for name in ("warning", "unsupported", "unsafe") if key in outcome.keys(name)]
    assert found == ([verdict] if verdict else [])
    assert "is unknown" not in outcome.messages
