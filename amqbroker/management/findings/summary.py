"""Combines the findings of all nodes into one ranked, worded list, for the API, ctl and tests."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final

from amqbroker.management.findings import kinds
from amqbroker.management.findings.kinds import COLUMNS, LISTED_QUEUES_MAX, NO_DETAILS
from amqbroker.management.findings.wording import word
from amqbroker.queues.statistics import reasons
from amqbroker.text.redaction import text_without_secrets, without_url_passwords

type Finding = dict[str, Any]

_CLIENT_FIELDS: Final = ("connection", "client", "user", "object", "advice")
_LEDGER_KINDS: Final = frozenset(reason.name for reason in reasons.ALL)


def link_findings(links: Iterable[Finding]) -> list[Finding]:
    """Turn the failed and blocked rows of `list_links` into findings, with their summary rows."""
    blank = dict(zip(COLUMNS, ("", "", "", 0, *NO_DETAILS), strict=True))
    found: list[Finding] = []
    for row in links:
        if kind := kinds.KIND_BY_LINK_STATE.get(row["state"]):
            link = {name: row[name] for name in ("vhost", "name", "reason")}
            found.append({**blank, **link, "kind": kind, "link": row["kind"]})
            found.append({**blank, "kind": kind, "count": 1})
    return found


def summarize(
    rows: Iterable[Finding],
    client_rows: Iterable[Finding] = (),
    *,
    notes: bool = False,
    restrict: Callable[[Finding], None] | None = None,
) -> tuple[list[Finding], dict[str, int]]:
    """Return the findings to list, by severity, and the number of objects with each kind.

    `client_rows` are those of `list_client_problems`. Notes are counted under the kind NOTE.
    `restrict` empties the fields that the reader may not see, before they are put into words.
    """
    counts: Counter[str] = Counter()
    nodes: dict[tuple[str, str, str], Finding] = {}
    objects: dict[object, Finding] = {}
    for row in map(_normalized, rows):
        if counted_as(row) == kinds.NOTE and not notes:
            continue
        if row["vhost"]:
            # Each node reports the messages that it has dropped itself.
            known = objects.setdefault(merge_key(row), row)
            if known is not row:
                add_up(known, row)
                counts[counted_as(row)] -= 1
        elif row["name"]:
            # This row is about a node, and may be repeated for each virtual host. Several queue
            # leaders may report the same lagging node, so add up their counts.
            known = nodes.setdefault((row["kind"], row["name"], row["reason"]), row)
            if known is not row and row["kind"] == kinds.BEHIND:
                known["count"] += row["count"]
        else:
            counts[row["kind"]] += row["count"]
    found, ranked = list(nodes.values()), sorted(objects.values(), key=_sort_key)
    for kind in counts:
        limit = None if kind == kinds.NOTE else LISTED_QUEUES_MAX
        found += [row for row in ranked if counted_as(row) == kind][:limit]
    for row in merge_client_rows(client_rows):
        if row["kind"] != reasons.UNROUTABLE.name:
            counts[row["kind"]] += 1 if row["advice"] else row["count"]
            found += [row] if row["advice"] else []
        elif (drops := objects.get(merge_key(row))) and not drops["connection"]:
            # The ledger has counted these messages, but does not know their publisher.
            reason = text_without_secrets(kinds.NO_ROUTE_REASON.format(drops["reason"]))
            if row["reason"] == reason:
                drops.update({name: row[name] for name in _CLIENT_FIELDS})
    for row in found:
        if restrict is not None:
            restrict(row)
        row["paused"] = kinds.variant_of(row["kind"], row["reason"]) == kinds.PAUSED_VARIANT
        row.pop("latest_ms", None)
        del row["is_note"]
        word(row)
    return sorted(found, key=_sort_key), dict(counts)


def _normalized(row: Finding) -> Finding:
    """Add the severity and the columns that links and client problems lack, and hide passwords."""
    row = row | {name: row.get(name) or blank for name, blank in kinds.EXTENSIONS.items()}
    row |= {name: without_url_passwords(row[name]) for name in ("name", "reason", "advice")}
    severity = kinds.severity(row["kind"], row["reason"])
    row["severity"] = kinds.NOTE if row["is_note"] else severity
    row["loss"] = row["kind"] in kinds.LOSS_KINDS and not row["is_note"]
    return row


def counted_as(row: Finding) -> str:
    """Return the key under which `summarize` counts a finding."""
    return kinds.NOTE if row["severity"] == kinds.NOTE else str(row["kind"])


def merge_key(row: Finding) -> object:
    """Return a key that is equal for the findings that make one entry."""
    if not row["grouped"] and row["kind"] not in _LEDGER_KINDS:
        return id(row)
    return row["kind"], row["vhost"], row["is_note"], None if row["grouped"] else row["name"]


def add_up(known: Finding, row: Finding) -> None:
    """Add a finding to another with the same `merge_key`."""
    known["count"] += row["count"]
    known["grouped"] += row["grouped"]
    choose = min if row["kind"] in _LEDGER_KINDS else max
    known["oldest_message_s"] = choose(known["oldest_message_s"], row["oldest_message_s"])


def merge_client_rows(rows: Iterable[Finding]) -> list[Finding]:
    """Add up the client problems that several nodes report, and return the latest first."""
    merged: dict[tuple[str, ...], Finding] = {}
    for row in sorted(map(_normalized, rows), key=lambda row: -row["latest_ms"]):
        key = tuple(row[name] for name in ("kind", "vhost", "object", "name", "user", "reason"))
        known = merged.setdefault(key, row)
        if known is not row:
            known["count"] += row["count"]
    return list(merged.values())


def describe(row: Finding) -> list[str]:
    """Return the lines that explain a finding of `summarize`."""
    more = [f"  {row[name]}" for name in ("advice", "detail") if row[name]]
    label = "loss" if row["loss"] else row["severity"]
    return [f"{row['kind']} ({label}): {row['summary']}", *more]


def _sort_key(row: Finding) -> tuple[int, ...]:
    _, *rest = kinds.rank(row["kind"], row["reason"], row["count"])
    return kinds.SEVERITIES.index(row["severity"]), *rest
