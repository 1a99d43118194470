"""Judges the enabled plugins, and the entries that have no counterpart among the settings."""

from typing import Final

from amqbroker.deployment.translation.state import Translation, Verdict, key_pattern
from amqbroker.management.plugins import PLUGINS, UNLISTED_PLUGINS

NO_EFFECT: Final = Verdict.NO_EFFECT
UNSUPPORTED: Final = Verdict.UNSUPPORTED
UNSAFE: Final = Verdict.UNSAFE

# Entries that ask for the behaviour that amqbroker has anyway, by value.
_ALREADY_SO: Final = {
    "true": "deprecated_features.permit.* queue_types.*.enabled log.console"
    " event_exchange.runtime_parameters.include_value",
    "false": "management.restrictions.*.disabled management.oauth_(enabled|disable_basic_auth)"
    " message_interceptors.** reverse_dns_lookups tcp_listen_options.keepalive"
    " prevent_startup_if_node_was_reset shovel.topology.predeclared"
    " management.http.hide_allow_header management.definitions.require_json_extension"
    " auth_http.authorization_failure_disclosure",
    "0": "listeners.startup_delay",
    "no-referrer": "management.headers.referrer_policy",
    "verify_peer": "amqp_client.ssl_options.verify",
    "amqp_0_9_1": "event_exchange.protocol",
    "binary": "tcp_listen_options.[0-9]+",
    "infinity": "channel_max_per_node consumer_max_per_channel vhost_max"
    " cluster_(queue|exchange)_limit channel_tx_message_max",
    "none": "anonymous_login_(user|pass) management.cors.allow_origins amqp_client.ssl_options",
}

# Each rule has a verdict, a reason and a `key_pattern`. The first rule that matches applies.
_KEY_RULES: Final = (
    (
        UNSAFE,
        "the HTTP API would allow what RabbitMQ forbids",
        "management.restrictions.**",
    ),
    (
        UNSAFE,
        "new virtual hosts would not get this policy: see cluster.copies",
        "default_policies.operator.*.classic_queues.ha_(mode|params)",
    ),
    (
        UNSAFE,
        "it can confine the listeners to one address: put that address into listeners.tcp and .ssl",
        "tcp_listen_options.(ip|ifaddr|bind_to_device|port|fd) kernel.inet_default_listen_options",
    ),
    (
        UNSAFE,
        "certificates and keys must be in PEM files",
        "ssl_options.(cert|psk_identity) ssl_options.(key|cacerts).*"
        " auth_http.ssl_options.psk_identity",
    ),
    (
        UNSAFE,
        "OpenSSL's defaults apply, which may allow weaker choices",
        "ssl_options.supported_groups.* auth_http.ssl_options.(ciphers|supported_groups).*",
    ),
    (
        UNSAFE,
        "a shovel or federation link takes its TLS options only from its URI",
        "amqp_client.ssl_options.**",
    ),
    (
        UNSUPPORTED,
        "new virtual hosts get no defaults; `amqbroker ctl migrate` copies those of existing ones",
        "default_(users|policies|limits).**",
    ),
    (
        UNSUPPORTED,
        "there is no such limit",
        "channel_max_per_node consumer_max_per_channel vhost_max cluster_(queue|exchange)_limit"
        " runtime_parameters.limits.* management.http.max_body_size channel_tx_message_max"
        " policies.max_\\w+ runtime_parameters.global.* management.polling_consumer.*",
    ),
    (UNSUPPORTED, "HTTPS needs management.ssl.certfile", "management.listeners.ssl.*"),
    (Verdict.WARNING, "the web UI always uses no-referrer", "management.headers.referrer_policy"),
    (
        Verdict.WARNING,
        "the HTTP server has a fixed limit on its connections",
        "(management|prometheus).(tcp|ssl).max_connections",
    ),
    (
        NO_EFFECT,
        "the messages of an unreachable node's consumers are requeued once it is declared dead",
        "(rabbit\\W)?consumer_disconnected_timeout",
    ),
    (
        UNSUPPORTED,
        "this feature cannot be switched off",
        "deprecated_features.permit.* queue_types.*.enabled",
    ),
    (UNSUPPORTED, "a default cannot be global", "rabbit.default_consumer_prefetch"),
    (UNSUPPORTED, "new passwords are not checked against rules", "credential_validator.**"),
    (UNSUPPORTED, "clients always need credentials", "anonymous_login_(user|pass)"),
    (UNSUPPORTED, "there is no LDAP back end", "auth_ldap.** rabbitmq_auth_backend_ldap.**"),
    (
        UNSUPPORTED,
        "only AMQP 0-9-1 is served",
        "(rabbitmq_)?(mqtt|stomp|web_mqtt|web_stomp|stream|amqp1_0).** session_max_per_connection"
        " link_max_per_session (sole_connection|amqp10_client).**",
    ),
    (UNSUPPORTED, "messages get no extra headers", "message_interceptors.**"),
    (UNSUPPORTED, "there are no static shovels", "rabbitmq_shovel.shovels"),
    (
        UNSUPPORTED,
        "a redeclaration must have the same arguments",
        "quorum_queue.property_equivalence.*",
    ),
    (
        UNSUPPORTED,
        "the login page has a password form whenever the HTTP API accepts passwords",
        "management.oauth_disable_basic_auth",
    ),
    (
        UNSUPPORTED,
        "single sign-on needs a public client_id and an issuer, and has no other options",
        "management.oauth_\\w+ management.oauth_\\w+.** management.(enable_uaa|uaa_\\w+)",
    ),
    (
        UNSUPPORTED,
        "the HTTP server has no such option",
        "management.(path_prefix|login_session_timeout|http_log_dir|require_auth_for_api_reference)"
        " management.(cors|csp|hsts|headers).** prometheus.path http_dispatch.access_log_dir"
        " management.credential_encryption_secret management.definitions.require_json_extension",
    ),
    (UNSUPPORTED, "events are published in the virtual host /", "event_exchange.vhost"),
    (
        Verdict.WARNING,
        "there is no such option, and clients, monitors or operators can notice that",
        "log.(channel|connection|federation|mirroring|queue|upgrade|user).(level|file) rabbit.log"
        " log.console log.console.stdio log.console.formatter.** *.filter_aggregated_queue_\\w+"
        " reverse_dns_lookups tcp_listen_options.(keepalive|tos|priority) ssl_handshake_timeout"
        " (cluster|node)_tags.* product.* motd_file prevent_startup_if_node_was_reset raft.data_dir"
        " shovel.topology.predeclared event_exchange.protocol listeners.startup_delay"
        " event_exchange.runtime_parameters.include_value management.http.hide_allow_header"
        " quorum_queue.member_placement_tag auth_http.authorization_failure_disclosure",
    ),
    (NO_EFFECT, "the log has one level and one format", "log.** (lager|syslog).** rabbit.log\\w*"),
    (
        NO_EFFECT,
        "statistics and metrics need no settings",
        "collect_statistics(_interval)? (rabbitmq_)?management_agent.**"
        " management.(rates_mode|disable_stats|enable_queue_totals|db_cache_multiplier)"
        " management.delegate_count management.sample_retention_policies.**",
    ),
    (
        NO_EFFECT,
        "it tunes RabbitMQ's sockets",
        "tcp_listen_options tcp_listen_options.(backlog|nodelay|exit_on_close|reuseaddr)"
        " tcp_listen_options.(buffer|sndbuf|recbuf|(high|low)_\\w+|delay_send|send_timeout_close)"
        " tcp_listen_options.(packet|linger|dontroute) tcp_listen_options.linger.*"
        " num_acceptors.* socket_writer.* initial_frame_max ssl_allow_poodle_attack"
        " management.listener.server.* (management|prometheus).(tcp|ssl).(compress|backlog)"
        " (management|prometheus).(tcp|ssl).(max_keepalive|\\w+_timeout)"
        " rabbit.num_(tcp|ssl)_acceptors auth_http.(pool_size|max_get_query_size)",
    ),
    (
        NO_EFFECT,
        "it tunes RabbitMQ's storage or replication",
        "(raft|ra|osiris|aten|mnesia|metadata_store|classic_queue|quorum_queue).**"
        " (rabbit\\W)?(mnesia_table_loading|mirroring_sync|queue_index|msg_store)_\\w+"
        " queue_(master|leader)_locator message_store_shutdown_timeout vhost_restart_strategy"
        " vm_memory_high_watermark_paging_ratio",
    ),
    (
        NO_EFFECT,
        "it concerns RabbitMQ's runtime",
        "(erlang|kernel|sysmon_handler|credentials_obfuscation|aws|tracing).**"
        " (rabbit\\W)?(background_gc_\\w+|delegate_count) hipe_compile"
        " default_worker_pool_size memory_monitor_interval vm_memory_calculation_strategy"
        " rabbit.(credit_flow_default_credit|config_entry_decoder) exchange_types.**"
        " rabbit.(channel_(tick_interval|operation_timeout)|\\w+_gc_\\w+|fhc_\\w+)"
        " rabbit.(vm_memory_calculation_strategy|quorum_commands_soft_limit|disk_monitor_\\w+)"
        " rabbit.(classic_queue_\\w+|cluster_keepalive_interval) (os_mon|sasl).**"
        " (federation|shovel).** channel_interceptor.priorities.*",
    ),
    (NO_EFFECT, "new passwords are hashed with argon2id", "(rabbit\\W)?password_hashing_module"),
    (NO_EFFECT, "the plugin rabbitmq_trust_store is not supported", "trust_store.**"),
    (NO_EFFECT, "overridden by listeners.tcp", "RABBITMQ_NODE_(IP_ADDRESS|PORT)"),
    (
        NO_EFFECT,
        "it concerns RabbitMQ's process or directories",
        "RABBITMQ_(NODENAME|USE_LONGNAME|HOME|LOGS?|LANG|LC_ALL|PATH|ERLANG_COOKIE|FEATURE_FLAGS)"
        " RABBITMQ_(\\w+_(DIR|BASE|ARGS)|PID_FILE|ERL_\\w+|IO_THREAD_POOL_SIZE|MAX_NUMBER_OF_\\w+)"
        " RABBITMQ_DISTRIBUTION_BUFFER_SIZE",
    ),
)

_PLUGIN_RULES: Final = (
    (NO_EFFECT, "built in", " ".join(PLUGINS + UNLISTED_PLUGINS)),
    (
        NO_EFFECT,
        "ZooKeeper keeps track of a cluster's members",
        "rabbitmq_(peer_discovery_\\w+|aws)",
    ),
    (UNSAFE, "clients are not checked against a list of certificates", "rabbitmq_trust_store"),
    (
        UNSUPPORTED,
        "the built-in deduplication needs the policy key deduplication-mode: until-finished",
        "rabbitmq_message_deduplication",
    ),
    (
        UNSUPPORTED,
        "there is no such plugin",
        "rabbitmq_((web_)?(mqtt|stomp)(_examples)?|stream(_\\w+)?|amqp1_0|top|tracing)"
        " rabbitmq_(\\w+_exchange|auth_backend_\\w+|message_timestamp)"
        " rabbitmq_(routing_node_stamp|management_\\w+)",
    ),
)


def judge_remainder(translation: Translation) -> None:
    """Report each plugin and each entry that is still unhandled. An unknown one is unsafe."""
    for value, keys in _ALREADY_SO.items():
        entries = [entry for entry in translation.unhandled(keys) if entry.value == value]
        translation.report(NO_EFFECT, "amqbroker always behaves like this", *entries)
    plugins = list((translation.plugins or {}).values())
    # RabbitMQ reads no other variable that concerns clients or data, so none stops a start.
    ignored = [(Verdict.WARNING, "this variable is ignored", "RABBITMQ_\\w+")]
    key_rules = (*_KEY_RULES, *(ignored if translation.replaces_rabbitmq else ()))
    for entries, rules in ((translation.unhandled(), key_rules), (plugins, _PLUGIN_RULES)):
        for entry in entries:
            verdict, reason = next(
                (rule[:2] for rule in rules if key_pattern(rule[2]).fullmatch(entry.key)),
                (UNSAFE, "it is unknown, and may restrict logins or protect messages"),
            )
            translation.report(verdict, reason, entry)
