"""The commands behind `ctl tail` (see transfer/tails.py). Every node runs them."""

from base64 import b64encode
from collections.abc import Mapping
from typing import Final, final

from amqbroker.cluster.components import ClusterComponents
from amqbroker.commands.audit import Subject
from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.commands.searching import parse_selection
from amqbroker.core.broker import Broker
from amqbroker.core.names import exchange_resource
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    NOT_FOUND,
    REFUSED,
    ManagementError,
    check_range,
)
from amqbroker.management.lookup import check_short_string, find_vhost
from amqbroker.server.loop.runner import Runner
from amqbroker.transfer.tails import BODY_BYTES_MAX, TAILS_MAX, Tail, Tails

DEFAULT_EXCHANGE_NAME: Final = "amq.default"
# The conditions on a message's place in a queue, which a passing message does not have.
PLACE_FIELDS: Final = ("state", "older_than", "newer_than", "ref")
COLUMNS: Final = (
    *("node", "older_nodes", "is_open", "exists", "leader"),
    *("messages", "times_ms", "skipped", "has_more", "doubts"),
)


@final
class TailCommands:
    """The commands that open, read and close a tail."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self.tails = Tails(runner.node.broker)
        commands.add(On.ALL_NODES, self.tail, subject=Subject.QUEUE)
        commands.add(On.ALL_NODES, self.read_tail)
        commands.add(On.ALL_NODES, self.close_tail)

    async def tail(
        self,
        vhost: str,
        tail_id: str,
        name: str = "",
        exchange: str = "",
        where: Mapping[str, object] = {},
        body_bytes_max: int = BODY_BYTES_MAX,
    ) -> Result:
        """Start copying the messages of the queue `name`, or of an exchange, unless this node
        already has a tail with this id.
        """
        check_short_string("tail id", tail_id)
        check_range("body_bytes_max", body_bytes_max, 0, BODY_BYTES_MAX)
        if bool(name) == bool(exchange):
            raise ManagementError(BAD_ARGUMENT, "give either a queue or an exchange")
        for field in where.keys() & PLACE_FIELDS:
            raise ManagementError(BAD_ARGUMENT, f"a tail cannot select messages by '{field}'")
        selection = parse_selection(where)
        target = name or ("" if exchange == DEFAULT_EXCHANGE_NAME else exchange)

        def attach(broker: Broker) -> None:
            host = find_vhost(broker, vhost)
            if self.tails.renew(vhost, tail_id) is not None:
                return
            if name:
                find_queue(broker, vhost, name)
            elif target not in host.exchanges:
                raise ManagementError(NOT_FOUND, f"there is no {exchange_resource(target, vhost)}")
            if len(self.tails.by_id) >= TAILS_MAX:
                raise ManagementError(REFUSED, f"{TAILS_MAX} tails are already running")
            tail = Tail(broker, host, target, not name, selection, body_bytes_max)
            self.tails.open(tail_id, tail)

        self._runner.administer(attach)
        return {}

    async def read_tail(self, vhost: str, tail_id: str, take: bool = True) -> Rows:
        """Renew a tail, and return one row with this node's oldest messages, if `take` is set."""
        row = self._runner.administer(lambda broker: self._read(broker, vhost, tail_id, take))
        return Rows(list(COLUMNS), iter([[row.get(column) for column in COLUMNS]]))

    def _read(self, broker: Broker, vhost: str, tail_id: str, take: bool) -> Result:
        host, cluster = find_vhost(broker, vhost), broker.cluster
        tail = self.tails.renew(vhost, tail_id)
        # `ctl tail` on a node of 0.11 needs `older_nodes` in every row.
        row: Result = {"node": "", "older_nodes": {}, "is_open": tail is not None, "leader": ""}
        if isinstance(cluster, ClusterComponents):
            row["node"] = cluster.name_of(cluster.node_id)
        if tail is None or not take:
            return row
        queue = None if tail.is_exchange else host.queues.get(tail.name)
        if queue is not None and cluster is not None:
            row["leader"] = cluster.name_of(queue.leader)
        packed, times_ms, skipped = tail.take()
        return row | {
            "exists": tail.name in (host.exchanges if tail.is_exchange else host.queues),
            "messages": b64encode(packed).decode(),
            "times_ms": times_ms,
            "skipped": skipped,
            "has_more": tail.buffered_bytes > 0,
            "doubts": tail.selection.doubts,
        }

    async def close_tail(self, vhost: str, tail_id: str) -> Result:
        """End a tail, if it is open."""
        self._runner.administer(lambda _: self.tails.close(vhost, tail_id))
        return {}
