"""Hints for the commands of RabbitMQ's tools that `amqbroker ctl` does not have."""

from typing import Final

_REPLICAS_HINT: Final = "set a policy with ha-mode to choose a queue's replicas"
_SYNC_HINT: Final = "mirrors synchronize automatically; cluster_status shows their progress"
_ENCRYPTION_HINT: Final = (
    "encrypted settings are not supported; make the file readable only by the broker's user"
)
_LOG_HINT: Final = "the log goes to standard error; read it through your service manager"
_ERLANG_HINT: Final = (
    "amqbroker does not run on Erlang; use status or report to inspect the process"
)
_METADATA_STORE_HINT: Final = (
    "definitions are stored in the journal; use check_running to check the broker"
)
_VHOSTS_HINT: Final = "virtual hosts cannot fail individually; use check_virtual_hosts"
_POLICIES_HINT: Final = "use list_policies and list_operator_policies to find policies with ha-mode"
_TLS_HINT: Final = (
    "use environment for the TLS settings, and openssl x509 to inspect the certificates"
)

_COMMANDS_BY_HINT: Final = {
    _REPLICAS_HINT: ("add_member", "delete_member", "grow", "grow_to_count", "shrink"),
    _SYNC_HINT: ("cancel_sync_queue", "sync_queue"),
    _ENCRYPTION_HINT: ("decode", "encode", "list_ciphers", "list_hashes"),
    _LOG_HINT: ("log_location", "log_tail", "log_tail_stream", "rotate_logs"),
    _ERLANG_HINT: (
        *("command_line_arguments", "erlang_cookie_hash", "erlang_cookie_sources"),
        *("erlang_version", "eval_file", "exec", "hipe_compile", "maybe_stuck", "observer"),
        *("os_env", "remote_shell", "runtime_thread_stats"),
    ),
    _METADATA_STORE_HINT: ("coordinator_status", "metadata_store_status", "schema_info"),
    _VHOSTS_HINT: ("reconcile_vhosts", "restart_vhost"),
    _POLICIES_HINT: (
        "check_if_cluster_has_classic_queue_mirroring_policy",
        "list_operator_policies_with_classic_queue_mirroring",
        "list_policies_with_classic_queue_mirroring",
        "remove_classic_queue_mirroring_from_policies",
    ),
    _TLS_HINT: ("certificates", "check_certificate_expiration", "cipher_suites", "tls_versions"),
    "to reset a node, start it with an empty data directory": ("force_reset", "reset"),
    "use rebalance, or drain to move all leaders off a node": ("transfer_leadership",),
    "amqbroker has no channel interceptors": (
        *("list_channel_interceptors", "set_channel_interceptor_priorities"),
    ),
    "only AMQP 0-9-1 is served": ("sole_connection_force_delete", "sole_connection_status"),
    "use await_startup": ("wait",),
    "use amqbroker --version": ("version",),
    "all nodes are disk nodes": ("change_cluster_node_type",),
    "use check_if_node_is_quorum_critical": (
        "check_if_new_quorum_queue_replicas_have_finished_initial_sync",
    ),
    "use check_running and check_local_alarms": ("node_health_check",),
    "freed memory is returned to the system automatically": ("force_gc", "reclaim_quorum_memory"),
    "use the system tools getent and ip": (
        *("list_network_interfaces", "resolve_hostname", "resolver_info"),
    ),
    "use list_queues name leader members": ("quorum_status", "stream_status"),
    "use list_queues name policy": ("list_policies_that_match",),
    "amqbroker has no deprecated features": (
        *("check_if_any_deprecated_features_are_used", "list_deprecated_features"),
    ),
    "set server_properties.cluster_name in the configuration": ("set_cluster_name",),
    "use set_disk_free_limit 0 to disable the alarm, and reload to enable it again": (
        *("activate_free_disk_space_monitoring", "deactivate_free_disk_space_monitoring"),
    ),
    "use shutdown": ("stop",),
    "use take_over to run a node without its peers": ("force_boot", "force_standalone_khepri_boot"),
    "events are published to an exchange; see docs/MONITORING.md": ("consume_event_stream",),
    "failed logins are logged with their source addresses": (
        *("disable_auth_attempt_source_tracking", "enable_auth_attempt_source_tracking"),
        *("list_node_auth_attempt_stats", "reset_node_auth_attempt_metrics"),
    ),
    "membership is stored in ZooKeeper; use cluster_status to list the nodes": (
        *("discover_peers", "rename_cluster_node", "update_cluster_nodes"),
    ),
    "a node joins at startup, as set in the cluster section of its configuration": (
        "join_cluster",
    ),
    "use shell completion; see docs/CTL.md": ("autocomplete",),
}

# Maps each unsupported command to its hint.
REPLACEMENTS: Final = {name: hint for hint, names in _COMMANDS_BY_HINT.items() for name in names}


def unsupported_message(command: str) -> str | None:
    """Return the error message for a known but unsupported command, or None for any other name."""
    hint = REPLACEMENTS.get(command.replace("-", "_"))
    return None if hint is None else f"'{command}' is not supported: {hint}."
