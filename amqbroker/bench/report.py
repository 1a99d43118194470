"""The result of a benchmark, as a JSON document and as text."""

from dataclasses import asdict
from typing import Any, Final

from amqbroker import build
from amqbroker.bench.run import BACKLOG_BYTES_MAX, Run
from amqbroker.bench.traffic import Latencies
from amqbroker.text.formats import format_count, format_size
from amqbroker.transfer.relay.spec import Peer
from amqbroker.wire.handshake import INTERPRETED_PLATFORM

PERCENTILES: Final = (50, 90, 99, 99.9)
# From this share of one core, the client is considered the limit.
BUSY_SHARE: Final = 0.85
# The counts that make a run fail, with their labels.
FAULTS: Final = {
    "lost": "lost",
    "duplicates": "duplicated",
    "damaged": "damaged",
    "refused": "refused",
    "unconfirmed": "never confirmed",
}

type Report = dict[str, Any]


def make_report(run: Run) -> Report:
    meter, outcome = run.meter, run.outcome
    return {
        "broker": _name(outcome.peer) if outcome.peer else None,
        "load": asdict(run.load) | {"unconfirmed": run.window},
        "confirmed": meter.confirmed,
        "confirmed_per_s": _rate(meter.confirmed, outcome.publishing_s),
        "received": meter.received,
        "received_per_s": _rate(meter.received, outcome.consuming_s),
        "confirm_ms": _milliseconds(meter.confirm_latencies),
        # Without consumers, the latency would only tell how long the queue was being filled.
        "delivery_ms": _milliseconds(meter.delivery_latencies) if run.load.consumers else None,
        "lost": outcome.lost,
        "duplicates": meter.duplicates,
        "damaged": meter.damaged,
        "refused": meter.refused,
        "unconfirmed": outcome.unconfirmed,
        "client_cpu_share": round(outcome.client_cpu_share, 2),
        "notes": _notes(run),
    }


def has_faults(report: Report) -> bool:
    """Return whether any message went wrong, or has an unknown fate."""
    return any(report[key] != 0 for key in FAULTS)


def format_report(report: Report) -> list[str]:
    load = report["load"]
    lines = [
        f"{report['broker']}: a {load['queue_type']} queue, persistent messages of "
        f"{format_size(load['size'])}, {format_count(load['publishers'], 'publisher')} with up to "
        f"{load['unconfirmed']:,} unconfirmed, {format_count(load['consumers'], 'consumer')}",
        "",
    ]
    for key in ("confirmed", "received"):
        rate = report[f"{key}_per_s"]
        speed = "" if rate is None else f", {rate:,} per second"
        lines.append(f"{key:12}{format_count(report[key], 'message')}{speed}")
    for key in ("confirm", "delivery"):
        if latencies := report[f"{key}_ms"]:
            cells = ", ".join(f"{name} {value:,.2f}" for name, value in latencies.items())
            lines.append(f"{key + ' ms':12}{cells}")
    for key, label in FAULTS.items():
        if key == "lost" or report[key]:
            count = "unknown" if report[key] is None else f"{report[key]:,}"
            lines.append(f"{label:11} {count}")
    return [*lines, *([""] if report["notes"] else []), *report["notes"]]


def _name(peer: Peer) -> str:
    # By default, amqbroker announces RabbitMQ's name and version.
    if peer.supports_link_ids:
        return "amqbroker"
    return " ".join(str(peer.properties.get(key, "")) for key in ("product", "version")).strip()


def _rate(count: int, seconds: float) -> int | None:
    return round(count / seconds) if seconds > 0 else None


def _milliseconds(latencies: Latencies) -> dict[str, float] | None:
    found = {f"p{each}": latencies.percentile(each) for each in PERCENTILES}
    if None in found.values():
        return None
    found["max"] = float(latencies.longest)
    return {name: round((value or 0) / 1e6, 3) for name, value in found.items()}


def _notes(run: Run) -> list[str]:
    outcome, notes = run.outcome, []
    if outcome.peer and outcome.peer.properties.get("platform") == INTERPRETED_PLATFORM:
        notes.append("The broker is interpreted. A compiled one is up to 30 times faster.")
    if outcome.client_cpu_share >= BUSY_SHARE:
        advice = "Run several at once" if build() == "compiled" else "It is interpreted: compile it"
        share = f"{outcome.client_cpu_share:.0%}"
        notes.append(f"This client was the limit: it used {share} of a core. {advice}.")
    if outcome.blocked_reason:
        notes.append(f"The broker blocked the publishers: {outcome.blocked_reason}.")
    if outcome.was_full:
        notes.append(f"Publishing ended early, at about {format_size(BACKLOG_BYTES_MAX)}.")
    if outcome.lost or run.meter.refused:
        notes.append(f"A policy that matches {run.queue} may have limited the queue.")
    return notes
