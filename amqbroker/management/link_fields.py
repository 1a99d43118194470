"""Converts the rows of `list_links` to the fields of RabbitMQ's HTTP API.

The CLI uses this module too, so it must not import the broker.

Source: RabbitMQ's `rabbit_shovel_mgmt_util` and `rabbit_federation_mgmt`.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

# The values of the `kind` column.
SHOVEL: Final = "shovel"
FEDERATION: Final = "federation"

_PROTOCOL: Final = "amqp091"
_UNLIMITED: Final = "unlimited"


def shovel_fields(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the status of a shovel."""
    remaining = row["remaining"]
    return {
        "name": row["name"],
        "type": "dynamic",
        "state": row["state"],
        "blocked_status": "blocked" if row["state"] == "blocked" else "running",
        "src_protocol": _PROTOCOL,
        "src_uri": row["source_uri"],
        "dest_protocol": _PROTOCOL,
        "dest_uri": row["destination_uri"],
        "remaining": _UNLIMITED if remaining is None else remaining,
        "remaining_unacked": _UNLIMITED if remaining is None else remaining,
        **_common_fields(row),
    }


def federation_fields(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return the status of a federation link."""
    status = federation_status(row["state"])
    return {
        "id": row["id"],
        "status": status,
        "uri": row["source_uri"],
        "local_connection": row["connection"],
        **({"error": row["reason"]} if status == "error" else {}),
        **_common_fields(row),
    }


def federation_status(state: str) -> str:
    """Return federation's name for the state of a link."""
    return "error" if state == "terminated" else state


def is_down(row: Mapping[str, Any]) -> bool:
    """Return whether a link is neither running nor making its first attempt."""
    return row["state"] not in ("running", "starting")


def _common_fields(row: Mapping[str, Any]) -> dict[str, Any]:
    copied = ("vhost", "node", "reason", "forwarded", "pending", "backlog", "waiting_s")
    since = datetime.fromtimestamp(row["since_ms"] // 1000, UTC)
    return {
        **{name: row[name] for name in copied},
        "timestamp": f"{since:%Y-%m-%d %H:%M:%S}" if row["since_ms"] else "",
        **row["details"],
    }
