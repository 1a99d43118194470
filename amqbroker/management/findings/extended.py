"""A node's findings that raise no alert, and are therefore gathered only for a list."""

import re
from collections.abc import Collection, Iterator, Sequence
from heapq import nlargest
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.names import REPLY_PREFIX
from amqbroker.management.findings import advice, clients, kinds
from amqbroker.management.findings.dead_ends import dead_ends
from amqbroker.management.findings.queue_problems import chosen_name
from amqbroker.management.findings.report import Row, is_normal
from amqbroker.management.findings.samples import sampled_problems
from amqbroker.management.findings.summary import Finding, add_up, merge_key
from amqbroker.queues.frameworks import GENERATED_NAME
from amqbroker.queues.queue import Queue
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.drops import Drops, DropSeries
from amqbroker.queues.statistics.ledger import is_for_one_client
from amqbroker.sessions.client import Client
from amqbroker.sessions.registry import registry_of
from amqbroker.text.redaction import text_without_secrets

# The limits on the queues and messages that one list samples, and on the messages of one queue.
SAMPLED_QUEUES_MAX: Final = 2000
SAMPLED_MESSAGES_MAX: Final = 10_000
SAMPLE_SIZE_MAX: Final = 100
# This many channels make a note, because a pool may be as large. Twice as many without a consumer
# make a warning.
MANY_CHANNELS: Final = 100
_ISSUED_REPLY_KEY: Final = re.compile(r"\.g-[\w-]{22}$")


@final
class ExtendedFindings:
    """The findings of some virtual hosts (by default all), or of the objects with one name."""

    def __init__(
        self, broker: Broker, vhosts: Collection[str], name: str | None, *, notes: bool
    ) -> None:
        self._broker, self._vhosts, self._name, self._notes = broker, vhosts, name, notes
        self._found: dict[tuple[str, bool], dict[object, Finding]] = {}
        self._clients: dict[str, Client] = {}

    def gather(self) -> Iterator[None]:
        """Look for the findings in small steps. Recount the census first."""
        broker = self._broker
        for drops in broker.context.ledger.all_drops():
            for series in drops.current():
                self._add_drops(drops, series)
                yield None
        yield from map(self._inspect_client, list(registry_of(broker).clients.values()))
        yield from self._sample_queues()
        errors = clients.ClientFindings(broker, self._name, notes=True)
        vhosts = list(filter(None, map(broker.vhosts.get, self._vhosts or broker.vhosts)))
        for found in dead_ends(broker, vhosts, self._name):
            if found is not None:
                self._add([*found[0], "", ""], object=found[1])
            yield None
        yield from map(errors.inspect, vhosts)
        for row in errors.rows():
            self._add(row, is_note=True, **dict(zip(clients.COLUMNS, row, strict=True)))
            yield None

    def added_to(self, rows: list[Row]) -> Iterator[Finding]:
        """Yield the rows of report.py, and then the largest findings with their summary rows."""
        yield from map(self._completed, map(_finding, rows))
        for (kind, is_note), found in self._found.items():
            listed = nlargest(kinds.LISTED_QUEUES_MAX, found.values(), key=lambda row: row["count"])
            yield from map(self._completed, listed)
            yield _finding([kinds.NOTE if is_note else kind, "", "", len(found), *kinds.NO_DETAILS])

    def _completed(self, row: Finding) -> Finding:
        if client := self._clients.get(row["connection"]):
            row["user"] = row["user"] or client.user.name
            row["client"] = row["client"] or chosen_name(client)
        vhost = self._broker.vhosts.get(row["vhost"])
        if vhost is not None and row["kind"] == reasons.UNROUTABLE.name:
            row["advice"] = advice.routing_advice(vhost, row["name"], row["reason"])
        elif vhost is not None and row["kind"] == reasons.NO_DEAD_LETTER_TARGET.name:
            row["advice"] = advice.dead_letter_advice(vhost, row["reason"])
        elif row["kind"] == kinds.DROPPING and row["connection"]:
            row["advice"] = advice.REJECTION_ADVICE
        elif row["kind"] == reasons.NO_LISTENER.name and not row["is_note"]:
            row["advice"] = advice.REPLY_ADDRESS_ADVICE
        return row

    def _is_selected(self, vhost: str, name: str | None) -> bool:
        return (not self._vhosts or vhost in self._vhosts) and self._name in (None, name)

    def _add(self, values: Sequence[object], **extensions: object) -> None:
        row: Finding = {**_finding(values), **extensions}
        is_temporary = row["grouped"] or GENERATED_NAME.search(row["name"]) is not None
        row["grouped"] = int(row["is_note"] and is_temporary)
        if row["vhost"] and (self._notes or not row["is_note"]):
            found = self._found.setdefault((row["kind"], row["is_note"]), {})
            if (known := found.setdefault(merge_key(row), row)) is not row:
                add_up(known, row)

    def _add_drops(self, drops: Drops, series: DropSeries) -> None:
        ledger, name, detail = self._broker.context.ledger, series.name, series.detail
        is_reported = drops is ledger.drops and not is_normal(self._broker, series)
        if is_reported or not self._is_selected(series.vhost, name):
            return
        if series.reason is reasons.RETURNED:
            detail = kinds.NO_ROUTE_REASON.format(detail)
        is_note, age_s = drops is not ledger.losses, round(self._broker.now - series.latest_at, 1)
        if series.reason is reasons.NO_LISTENER and detail.startswith(REPLY_PREFIX):
            is_note = _ISSUED_REPLY_KEY.search(detail) is not None
        row = [series.reason.name, series.vhost, name, int(series.count), 0.0, age_s, detail]
        self._add([*row, "", ""], is_note=is_note, grouped=drops is ledger.temporary_notes)

    def _inspect_client(self, client: Client) -> None:
        self._clients[client.name] = client
        count, vhost = len(client.channels), client.vhost_name
        if count >= MANY_CHANNELS and not client.proxy_for and self._is_selected(vhost, None):
            unused = sum(not channel.consumers for channel in client.channels.values())
            name = text_without_secrets(client.hello.description())[:255] if client.hello else ""
            row = [kinds.CHANNEL_LEAK, vhost, "", count, 0.0, 0.0, "", client.name, name]
            self._add(row, is_note=unused < 2 * MANY_CHANNELS)

    def _sample_queues(self) -> Iterator[None]:
        chosen: list[tuple[str, Queue]] = []
        for queue in list(self._broker.context.census.non_empty):
            if queue.vhost is not None and self._is_selected(queue.vhost.name, queue.name):
                chosen.append((queue.vhost.name, queue))
                if len(chosen) == SAMPLED_QUEUES_MAX:
                    break
            yield None
        for vhost, queue in chosen:
            size = min(SAMPLE_SIZE_MAX, SAMPLED_MESSAGES_MAX // len(chosen))
            is_served = not queue.deleted and queue.is_served()
            for (kind, *values), is_note in sampled_problems(queue, size) if is_served else ():
                grouped = is_for_one_client(queue)
                self._add([kind, vhost, queue.name, *values], is_note=is_note, grouped=grouped)
            yield None


def _finding(values: Sequence[object]) -> Finding:
    return dict(zip(kinds.COLUMNS, values, strict=False)) | kinds.EXTENSIONS
