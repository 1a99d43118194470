"""What each command and each request may do. One that is missing here fails the tests."""

from enum import Enum, auto
from typing import NamedTuple


class Effect(Enum):
    LOOKS = auto()
    # Changes definitions or the places of messages, but destroys no message.
    CHANGES = auto()
    # Like CHANGES, and the named object exists afterwards.
    CREATES = auto()
    # May cause a queue with a length limit to drop messages.
    LIMITS = auto()
    # May destroy the messages of the named object.
    REMOVES = auto()
    # Removes messages from the named queue and returns them, if it is asked to acknowledge them.
    TAKES = auto()
    # Is not run, because it concerns a node or the cluster, and has tests of its own.
    SKIPPED = auto()


class Rule(NamedTuple):
    """`kind` is the kind of object that the parameter `name` stands for."""

    effect: Effect
    kind: str


def _table(*rows):
    return {name: Rule(effect, kind) for effect, kind, names in rows for name in names.split()}


LOOKS, CHANGES, CREATES, LIMITS, REMOVES, TAKES, SKIPPED = Effect

# The commands of the control socket, of `ctl` and of `rabbitmqctl`.
COMMANDS = _table(
    (
        LOOKS,
        "queue",
        """count_messages ledger list_bindings list_blocked_groups list_channels
        list_client_problems list_connections list_consumers list_delay_queues list_events
        list_exchanges list_findings
        list_history list_ledger_entries list_ledger_totals list_link_reports list_links list_moves
        list_queue_values list_queues list_stored_events list_stream_offsets list_unacknowledged
        list_unresponsive_queues list_unroutable peek plan
        queue_ledger queue_samples search_messages
        search_queue search_delay_queue export_definitions federation_status shovel_status
        tail read_tail close_tail export_messages export_batch""",
    ),
    (
        LOOKS,
        "user",
        """authenticate_user hash_password list_permissions list_topic_permissions list_user_limits
        list_user_permissions list_user_topic_permissions list_users""",
    ),
    (LOOKS, "vhost", "list_vhost_limits list_vhosts"),
    (LOOKS, "policy", "list_operator_policies list_policies"),
    (LOOKS, "parameter", "list_global_parameters list_parameters"),
    (
        LOOKS,
        "flag",
        """alarms await_startup backup_progress check_alarms check_local_alarms check_port_listener
        check_protocol_listener check_ready check_running check_virtual_hosts cluster_status
        enable_feature_flag environment health is_booting is_running list_feature_flags list_nodes
        listeners list_zookeeper_warnings memory_breakdown node_health_check ping server_version
        status version""",
    ),
    (CREATES, "queue", "declare_queue"),
    (CREATES, "exchange", "declare_exchange"),
    (CREATES, "user", "add_user"),
    (CREATES, "vhost", "add_vhost"),
    (CREATES, "global", "set_global_parameter"),
    (
        CHANGES,
        "queue",
        """bind cancel_move close_all_connections close_all_user_connections close_connection
        delete_stream_offset move_messages pause_queue resume_queue set_stream_offset trace_off
        trace_on unbind""",
    ),
    (
        CHANGES,
        "user",
        """change_password clear_password clear_permissions clear_topic_permissions
        clear_user_limits delete_user set_permissions set_permissions_globally
        set_topic_permissions set_user_limits set_user_tags""",
    ),
    (CHANGES, "vhost", "clear_vhost_limits set_vhost_limits set_vhost_tags update_vhost_metadata"),
    (CHANGES, "vhost", "disable_vhost_deletion_protection enable_vhost_deletion_protection"),
    (
        CHANGES,
        "parameter",
        """clear_parameter delete_shovel pause_link restart_federation_link restart_shovel
        resume_link set_parameter""",
    ),
    (CHANGES, "queue", "apply_definitions import_batch import_messages"),
    (CHANGES, "global", "clear_global_parameter"),
    (LIMITS, "queue", "change_queue deliver_now import_definitions publish retry_now"),
    (LIMITS, "policy", "clear_operator_policy clear_policy set_operator_policy set_policy"),
    (REMOVES, "queue", "delete_messages delete_queue purge_queue settle_messages"),
    (REMOVES, "exchange", "delete_exchange delete_scheduled deliver_scheduled"),
    (REMOVES, "vhost", "delete_vhost"),
    (TAKES, "queue", "get lease_messages"),
    # Nodes send these to each other.
    (
        SKIPPED,
        "",
        """apply_configuration apply_file_edits copy_history list_losses list_stored_history
        resume_move await_stored_messages
        take_from_delay_queue""",
    ),
    (
        SKIPPED,
        "",
        """await_online_nodes await_online_quorum_plus_one await_online_synchronized_mirror backup
        cancel-backup cancel_rebalance check_if_node_is_mirror_sync_critical
        check_if_node_is_quorum_critical check_port_connectivity declare_node_dead directories
        disable drain enable endangered_queues eval forget_cluster_node help is_enabled let_lead
        list migrate plan_rebalance post_upgrade rebalance rebalance_status reload renew_cluster
        report resume_listeners revive set set_alarm set_channel_max set_disk_free_limit
        set_log_level set_plugins set_vm_memory_high_watermark shutdown start_app stop stop_app
        suspend_listeners take_over wait""",
    ),
)

# The handlers of GET that do more than look. As in RabbitMQ, this one declares a queue.
GETS = _table((CHANGES, "vhost", "aliveness"))

# The handlers of the other requests.
HANDLERS = _table(
    (LOOKS, "queue", "count plan search"),
    (CHANGES, "queue", "apply_definitions"),
    (LOOKS, "flag", "enable_feature_flag"),
    (LOOKS, "user", "hash_posted_password"),
    (CREATES, "queue", "declare_queue"),
    (CREATES, "exchange", "declare_exchange"),
    (CREATES, "user", "put_user"),
    (CREATES, "vhost", "put_vhost"),
    (CHANGES, "vhost", "protect_vhost unprotect_vhost"),
    (CREATES, "global", "put_global_parameter"),
    (
        CHANGES,
        "queue",
        """bind cancel_move close_connection close_connections delete_offset move pause resume
        set_offset unbind""",
    ),
    (
        CHANGES,
        "user",
        """delete_permission delete_topic_permission delete_user delete_users put_permission
        put_topic_permission""",
    ),
    (CHANGES, "limit", "delete_user_limit delete_vhost_limit put_user_limit put_vhost_limit"),
    (
        CHANGES,
        "parameter",
        "delete_parameter delete_shovel put_parameter restart_federation_link restart_shovel",
    ),
    (CHANGES, "global", "delete_global_parameter put_cluster_name"),
    (LIMITS, "queue", "change_queue deliver_from_queue import_definitions retry_now"),
    (LIMITS, "exchange", "publish"),
    (LIMITS, "policy", "delete_operator_policy delete_policy put_operator_policy put_policy"),
    (REMOVES, "queue", "delete_from_queue delete_queue purge settle"),
    (REMOVES, "exchange", "delete_exchange delete_from_exchange deliver_from_exchange"),
    (REMOVES, "vhost", "delete_vhost"),
    (TAKES, "queue", "get"),
    (SKIPPED, "", "rebalance"),
)

# The commands of rabbitmqadmin: the command that each stands for, and its arguments.
RABBITMQADMIN = {
    "declare queue": ("declare_queue", "name durable arguments"),
    "declare exchange": ("declare_exchange", "name type arguments"),
    "declare binding": ("bind", "source destination routing_key arguments"),
    "declare vhost": ("add_vhost", "name tracing"),
    "declare user": ("add_user", "name password tags"),
    "declare permission": ("set_permissions", "user configure write read"),
    "declare parameter": ("set_parameter", "component name value"),
    "declare policy": ("set_policy", "name pattern definition"),
    "declare operator_policy": ("set_operator_policy", "name pattern definition"),
    "declare vhost_limit": ("set_vhost_limits", "value"),
    "delete queue": ("delete_queue", "name if_empty?"),
    "delete exchange": ("delete_exchange", "name"),
    "delete binding": ("unbind", "source destination"),
    "delete vhost": ("delete_vhost", "name"),
    "delete user": ("delete_user", "name"),
    "delete permission": ("clear_permissions", "user"),
    "delete parameter": ("clear_parameter", "component name"),
    "delete policy": ("clear_policy", "name"),
    "delete operator_policy": ("clear_operator_policy", "name"),
    "delete vhost_limit": ("clear_vhost_limits", ""),
    "purge queue": ("purge_queue", "name"),
    "close connection": ("close_connection", "name"),
    "publish": ("publish", "routing_key payload"),
    "get": ("get", "queue ackmode count payload_file?"),
    "show overview": ("status", ""),
}
