"""Reads and changes the local broker through its control socket. All functions raise
`BrokerError`.
"""

from collections import Counter
from dataclasses import replace

from amqbroker.console.client import (
    Response,
    request_document,
    request_long_running,
    request_rows,
)
from amqbroker.management.definitions.policy_targets import OPERATOR_POLICY
from amqbroker.migration.brokers import clients
from amqbroker.migration.objects.queues import Item, QueueKey, Queues, QueueState, key_of


def rows(command: str, **arguments: object) -> list[Item]:
    """Run a list command, and return its rows by column name."""
    columns, found = request_rows(command, **arguments)
    return [dict(zip(columns, row, strict=True)) for row in found]


def import_definitions(document: Item, *, dry_run: bool = False) -> Response:
    """Import definitions. Their links are paused, because RabbitMQ still runs them."""
    return request_long_running(
        "import_definitions", definitions=document, dry_run=dry_run, pause_links=True
    )


def import_losses(document: Item) -> list[Item]:
    """Return the queues that may lose messages in an import, as the rows of its plan."""
    step = ["import_definitions", {"definitions": document}]
    losses = request_document("plan", steps=[step])["losses"]
    return [row for row in losses if row["dropped"] != 0 or row["dead_lettered"]]


def queues() -> Queues:
    """Return all queues. Their consumer counts include the shovels of a rollback."""
    columns = ["vhost", "name", "type", "state", "exclusive", "auto_delete", "consumers", "ledger"]
    columns += ["messages", "messages_ready", "messages_delayed", "message_bytes", "durable"]
    columns += ["messages_scheduled", "arguments", "effective_policy_definition", "message_stats"]
    return {key_of(row): _read_queue(row) for row in rows("list_queues", columns=columns)}


def queues_to_roll_back() -> Queues:
    """Return all queues, and the delay queues that have messages."""
    found = queues()
    listed = rows("list_consumers", columns=["vhost", "queue_name", "consumer_tag"])
    counts = Counter(
        QueueKey(row["vhost"], row["queue_name"])
        for row in listed
        if row["consumer_tag"] != clients.CONSUMER_TAG
    )
    found = {key: replace(queue, consumers=counts[key]) for key, queue in found.items()}
    for row in rows("list_delay_queues"):
        if row["messages"]:
            found[key_of(row)] = QueueState(
                ready=row["messages_ready"],
                messages=row["messages"],
                delayed_exchange=row["exchange"],
            )
    return found


def bindings() -> list[Item]:
    """Return all bindings, also those of exclusive queues, in the format of definitions."""
    fields = {"source_name": "source", "destination_name": "destination"}
    fields["destination_kind"] = "destination_type"
    found = rows("list_bindings", columns=["vhost", "routing_key", "arguments", *fields])
    return [{fields.get(name, name): value for name, value in row.items()} for row in found]


def settings() -> list[Item]:
    """Return the policies, the operator policies and the parameters."""
    operator = [row | {"component": OPERATOR_POLICY} for row in rows("list_operator_policies")]
    parameters = rows("list_parameters", columns=["vhost", "component", "name", "value"])
    return rows("list_policies") + parameters + operator


def unroutable_counts() -> Counter[QueueKey]:
    """Return the number of messages that each exchange has dropped because it had no route."""
    counts: Counter[QueueKey] = Counter()
    for row in rows("list_unroutable", columns=["vhost", "exchange", "unroutable"]):
        counts[QueueKey(row["vhost"], row["exchange"])] += row["unroutable"]
    return counts


def shovel_connections() -> set[clients.ShovelConnection]:
    """Return the shovels that are connected over the network."""
    consumed = {
        str(row["channel_name"]): QueueKey(row["vhost"], row["queue_name"])
        for row in rows("list_consumers", columns=["vhost", "queue_name", "channel_name"])
    }
    connections = rows("list_connections", columns=["vhost", "name", "user_provided_name"])
    return clients.find_shovels(connections, consumed)


def has_migration_consumer() -> bool:
    """Return whether a shovel of a migration consumes from this broker."""
    consumers = rows("list_consumers", columns=["consumer_tag"])
    return any(row["consumer_tag"] == clients.CONSUMER_TAG for row in consumers)


def global_parameter(name: str) -> Item:
    """Return the value of a global parameter that holds an object, or an empty object."""
    found = rows("list_global_parameters", columns=["name", "value"])
    value = next((row["value"] for row in found if row["name"] == name), None)
    return value if isinstance(value, dict) else {}


def _read_queue(row: Item) -> QueueState:
    is_up = row["state"] != "down"
    is_counted = is_up and row["type"] != "stream"
    return QueueState(
        type=row["type"],
        is_exclusive=row["exclusive"],
        is_auto_delete=row["auto_delete"],
        is_durable=row["durable"],
        is_paused=row["state"] == "paused",
        waiting_retries=row["messages_delayed"] or 0,
        scheduled=row["messages_scheduled"] or 0,
        ready=row["messages_ready"] if is_counted else None,
        messages=row["messages"] if is_counted else None,
        size_bytes=row["message_bytes"] or 0,
        stream_length=row["messages"] if is_up and not is_counted else None,
        consumers=row["consumers"] or 0,
        gets=clients.count_gets(row),
        arguments=row["arguments"],
        policy=row["effective_policy_definition"] or {},
        # The proof notices a restart by the counts that start again.
        ledger=row["ledger"].get("current", row["ledger"]) if is_up and row["ledger"] else None,
    )
