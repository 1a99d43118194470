"""Forwards commands to the nodes of a cluster that execute them (see `registry.On`).

A forwarded command is a CONTROL_REQUEST packet with a call id, the command's name and its arguments
as JSON, without defaults. The CONTROL_RESPONSE packet has the same id and the response as JSON.

Rows are sent in several packets, and each packet but the last ends with MORE_FOLLOWS. Each packet
is produced in one time slice, so that a long list does not stall the clients of either node.
"""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Any, Final, final

from amqbroker import __version__
from amqbroker.cluster.components import ClusterComponents
from amqbroker.cluster.control_channel import ControlMessage
from amqbroker.cluster.replication.critical_queues import count_leaderless
from amqbroker.cluster.replication.publish_numbers import INCARNATION_MASK
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.commands.body_output import reserved_output
from amqbroker.commands.coverage import report_missing_nodes
from amqbroker.commands.exchange_lists import COUNTERS, KEY_COLUMNS, with_total_counters
from amqbroker.commands.forwarded_options import first_unknown_option
from amqbroker.commands.node_names import is_local_name
from amqbroker.commands.queue_lists import QueueListMerger
from amqbroker.commands.registry import (
    FAILED,
    UNKNOWN_COMMAND,
    Arguments,
    Command,
    Commands,
    On,
    Result,
    Rows,
    next_rows,
)
from amqbroker.commands.row_filters import filter_afterwards
from amqbroker.core.cluster_api import is_stranded
from amqbroker.core.events.audit import DELETE_QUEUE
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    NOT_FOUND,
    REFUSED,
    ManagementError,
    retryable_refusal,
)
from amqbroker.management.listings.exchanges import EXCHANGES
from amqbroker.management.listings.queues import QUEUES
from amqbroker.releases import release_of
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import drained

# The timeout for a forwarded command. It is long enough for a large import; if the node dies, the
# call fails immediately.
CALL_TIMEOUT_S: Final = 600.0
# The width of the counter in a call id. The higher bits hold the calling node's incarnation.
CALL_COUNTER_BITS: Final = 32
# The response flag that marks a packet as not the last one of its response.
MORE_FOLLOWS: Final = 1
# Sending rows pauses while more than this many bytes are in flight to the calling node. This is
# well below the level at which publishers on the same connection are paused.
IN_FLIGHT_BYTES_MAX: Final = 128 * 1024


@final
class PendingCall:
    """A command forwarded to another node, with the parts of its response received so far."""

    def __init__(self, node: str, response: asyncio.Future[Result | Rows]) -> None:
        self.node = node
        self.response = response
        self.parts: list[bytes] = []


@final
class CommandDispatcher:
    """Forwards commands to other nodes, and executes the commands that other nodes forward."""

    def __init__(self, runner: Runner, commands: Commands, components: ClusterComponents) -> None:
        self._runner = runner
        self._commands = commands
        self._components = components
        self._pending_calls: dict[int, PendingCall] = {}
        # Ensures that only one listing produces rows in each event-loop iteration.
        self._listing_lock = asyncio.Lock()
        # Call ids include the node's incarnation, so that a late response to a call made before a
        # restart cannot match a new call.
        self._next_call_id = ((components.incarnation & INCARNATION_MASK) << CALL_COUNTER_BITS) + 1
        self._tasks: set[asyncio.Task[None]] = set()
        commands.forwarder = self.forward

    async def forward(
        self, command: Command, arguments: Arguments, node: str
    ) -> Result | Rows | None:
        """Execute a command on the nodes that `command.on` selects, and return the response.

        Return None instead if the caller must execute the command on this node.
        """
        components = self._components
        for name, spec in command.parameters.items():
            if spec.is_node_name:
                arguments[name] = self._resolve_node(arguments[name])
        if command.since and (refusal := components.why_too_old(command.since)):
            raise ManagementError(REFUSED, f"{command.name}: {refusal}")
        if command.listing is QUEUES:
            list_queues = partial(self._list_queues, command)
            if arguments["where"]:
                return await filter_afterwards(QUEUES, arguments, list_queues)
            return await list_queues(arguments)
        if command.listing is EXCHANGES and set(COUNTERS) & set(arguments["columns"]):
            return await self._list_exchanges(command, arguments)
        if command.on is On.ALL_NODES:
            for name, spec in command.parameters.items():
                if spec.is_shared_limit and arguments[name]:
                    return await self._call_in_turn(command, arguments, name)
            return await self._call_all(command, arguments)
        executor = self._executing_node(command, arguments, node)
        return await self._call(executor, command, arguments) if executor else None

    async def _list_queues(self, command: Command, arguments: Arguments) -> Rows:
        queues = QueueListMerger(self._runner.node.broker, arguments)
        response = await self._call_all(command, queues.arguments)
        assert isinstance(response, Rows), response
        return queues.merge(response)

    async def _list_exchanges(self, command: Command, arguments: Arguments) -> Rows:
        counted = [name for name in COUNTERS if name in arguments["columns"]]
        counters = await self._call_all(command, {**arguments, "columns": [*KEY_COLUMNS, *counted]})
        columns = [*KEY_COLUMNS, *arguments["columns"]]
        own = await self._commands.run_locally(command.name, {**arguments, "columns": columns})
        assert isinstance(own, Rows), own
        assert isinstance(counters, Rows), counters
        return await with_total_counters(own, counters)

    def _executing_node(self, command: Command, arguments: Arguments, node: str) -> str:
        """Return the id of the node that must execute a command, or "" if that is this node."""
        components = self._components
        if command.on is On.CONTROLLER:
            if components.is_controller():
                return ""
            controller = components.controller()
            if not controller:
                raise retryable_refusal(
                    "the cluster has no controller at the moment (if this lasts, "
                    "`amqbroker ctl cluster_status` shows why)"
                )
            self._check_controller_version(controller, command, arguments)
            return controller
        if command.on is On.LEADER:
            leader = self._leader_id(command, arguments["vhost"], arguments["name"])
            return "" if leader == components.node_id else leader
        named = self._member_id(node) if node else ""
        if node and not named:
            own_name = components.name_of(components.node_id)
            if not is_local_name(node, own_name):
                text = f"node '{own_name}' knows no node '{node}': cluster_status lists the nodes"
                raise ManagementError(REFUSED, text)
        if named in ("", components.node_id):
            return ""
        if command.on is On.LOCAL_NODE:
            text = f"node '{node}' is not the local node: run {command.name} on that node's machine"
            raise ManagementError(REFUSED, text)
        return named

    def _check_controller_version(self, node: str, command: Command, arguments: Arguments) -> None:
        """Refuse a command with a queue option that the controller is too old to know."""
        components = self._components
        found = components.nodes.election.neighbours.get(node)
        if found is None or found.version in ("", __version__):
            return
        if option := first_unknown_option(command.name, arguments, release_of(found.version)):
            reason = f"node '{components.name_of(node)}' runs the older version {found.version}"
            raise ManagementError(REFUSED, f"{option}: {reason}")

    def _resolve_node(self, name: str) -> str:
        """Return the id of the named node, or of this node if the name is empty.

        Raises ManagementError unless the node is running.
        """
        components = self._components
        found = self._member_id(name) if name else components.node_id
        if not found or not components.is_up(found):
            raise ManagementError(BAD_ARGUMENT, f"node '{name}' is not running in this cluster")
        return found

    def _member_id(self, name: str) -> str:
        """Return the id of the node named `name` or `rabbit@name`, or "" if there is none."""
        names = (name, name.partition("@")[2])
        found = (self._components.nodes.member_named(each, is_running=True) for each in names)
        return next(filter(None, found), "")

    def _leader_id(self, command: Command, vhost_name: str, name: str) -> str:
        """Return the id of the queue's leader, or "" if the command needs none."""
        vhost = self._runner.node.broker.vhosts.get(vhost_name)
        queue = None if vhost is None else vhost.queues.get(name)
        if queue is None or (command.name == DELETE_QUEUE and is_stranded(self._components, queue)):
            return ""
        return queue.leader

    async def _call_all(self, command: Command, arguments: Arguments) -> Result | Rows:
        """Execute a command on all connected nodes and merge the successful responses."""
        nodes = self._components.control.connected_nodes()
        responses: dict[str, Result | Rows] = {}
        errors: list[ManagementError] = []
        calls = [self._call(node, command, arguments) for node in nodes]
        own = self._commands.run_locally(command.name, arguments)
        missing = self._unreachable_nodes()
        outcomes = await asyncio.gather(own, *calls, return_exceptions=True)
        for node, response in zip([self._components.node_id, *nodes], outcomes, strict=True):
            if isinstance(response, ManagementError):
                errors.append(response)
                if not _is_elsewhere(response):
                    missing.append(node)
            elif isinstance(response, BaseException):
                raise response
            else:
                responses[node] = response
        if not responses:
            raise errors[0]
        # The list of queues is always complete, and marks those that are down.
        if command.listing is not QUEUES:
            report_missing_nodes(map(self._components.name_of, missing))
        first = next(iter(responses.values()))
        if not isinstance(first, Rows):
            return _merge_results(list(responses.values()))
        # The order of the rows must not depend on the node that was asked.
        ordered = [responses[node] for node in sorted(responses, key=self._components.name_of)]
        columns, parts = first.columns, [each for each in ordered if isinstance(each, Rows)]
        parts = [_with_columns(columns, each) for each in parts]
        rows = chain.from_iterable(each.rows for each in parts)
        return Rows(columns, rows, chain.from_iterable(each.batches for each in parts))

    def _unreachable_nodes(self) -> list[str]:
        components = self._components
        reachable = [components.node_id, *components.control.connected_nodes()]
        known = components.nodes.members() + components.nodes.absent_nodes()
        if replaced := components.nodes.election.replaced_nodes():
            # A node answers for its former disk, unless a queue waits for that disk.
            awaited = count_leaderless(self._runner.node.broker, components.nodes)
            reachable += [node for node in replaced if node not in awaited]
        return [node for node in known if node not in reachable]

    async def _call_in_turn(self, command: Command, arguments: Arguments, limit: str) -> Result:
        """Execute a command on one node after the other, until the argument `limit` is used up.

        An error ends the sequence, because the failed node may have used some of the limit.
        """
        total = await self._commands.run_locally(command.name, arguments)
        assert not isinstance(total, Rows), total
        ((key, count),) = total.items()
        for node in self._components.control.connected_nodes():
            left = arguments[limit] - count
            if left > 0:
                response = await self._call(node, command, {**arguments, limit: left})
                assert not isinstance(response, Rows), response
                count = arguments[limit] - left + response[key]
        report_missing_nodes(map(self._components.name_of, self._unreachable_nodes()))
        return {key: count}

    async def _call(self, node: str, command: Command, arguments: Arguments) -> Result | Rows:
        """Execute a command on another node and return its response."""
        neighbour = self._components.nodes.election.neighbours.get(node)
        release = 0 if neighbour is None else release_of(neighbour.version)
        given = _arguments_for_release(command, arguments, release)
        call_id = self._next_call_id
        self._next_call_id += 1
        future: asyncio.Future[Result | Rows] = self._runner.loop.create_future()
        self._pending_calls[call_id] = PendingCall(node, future)
        packer = Packer()
        packer.number(call_id)
        packer.text(command.name)
        packer.blob(json.dumps(given).encode())
        try:
            if not self._components.control.send(node, protocol.CONTROL_REQUEST, packer.take()):
                text = f"node {self._components.name_of(node)} is unreachable"
                raise ManagementError(FAILED, text, retryable=True)
            self._runner.end_turn()
            async with asyncio.timeout(CALL_TIMEOUT_S):
                return await future
        except TimeoutError:
            name = self._components.name_of(node)
            text = f"node {name} did not respond within {CALL_TIMEOUT_S:.0f} s"
            raise ManagementError(FAILED, text) from None
        except ManagementError as error:
            if error.code != UNKNOWN_COMMAND or neighbour is None:
                raise
            text = (
                f"{command.name}: node '{self._components.name_of(node)}' runs the older version "
                f"{neighbour.version}. Upgrade that node first"
            )
            raise ManagementError(REFUSED, text) from None
        finally:
            del self._pending_calls[call_id]

    def flush(self) -> None:
        """Handle the requests, responses and lost connections that the last turn received."""
        for call in self._components.control.take_messages():
            if call.kind == protocol.CONTROL_REQUEST:
                task = self._runner.loop.create_task(self._execute(call))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
            elif call.kind == protocol.CONTROL_RESPONSE:
                self._handle_response(Unpacker(call.body))
            else:
                self._fail_calls_to(call.node)

    async def _execute(self, call: ControlMessage) -> None:
        unpacker = Unpacker(call.body)
        call_id, name = unpacker.number(), unpacker.text()
        arguments = json.loads(unpacker.blob())
        try:
            async with reserved_output(self._runner, name, arguments):
                response = await self._commands.run_locally(name, arguments)
                if isinstance(response, Rows):
                    await self._send_rows(call.node, call_id, response)
                    payload = json.dumps({"columns": response.columns, "rows": []})
                else:
                    payload = json.dumps({"result": response})
        except ManagementError as error:
            payload = json.dumps(_error_payload(error))
        self._send_response(call.node, call_id, payload)

    async def _send_rows(self, node: str, call_id: int, listing: Rows) -> None:
        """Produce a listing's rows, and send those of each time slice in a packet."""
        while True:
            async with self._listing_lock:
                rows = next_rows(listing)
                if not rows:
                    return
                self._send_response(node, call_id, json.dumps(rows), MORE_FOLLOWS)
                await asyncio.sleep(0)
            while self._components.control.bytes_in_flight(node) > IN_FLIGHT_BYTES_MAX:
                await self._runner.wait_turn()

    def _send_response(self, node: str, call_id: int, payload: str, *flags: int) -> None:
        packer = Packer()
        packer.number(call_id)
        packer.blob(payload.encode())
        for number in flags:
            packer.number(number)
        self._components.control.send(node, protocol.CONTROL_RESPONSE, packer.take())
        self._runner.end_turn()

    def _handle_response(self, unpacker: Unpacker) -> None:
        found = self._pending_calls.get(unpacker.number())
        if found is None or found.response.done():
            return
        part = unpacker.blob()
        if unpacker.has_more():
            found.parts.append(part)
            return
        payload = json.loads(part)
        if "error" in payload:
            found.response.set_exception(_parse_error(payload))
        elif "rows" in payload:
            rows = chain(_parse_row_parts(found.parts), payload["rows"])
            found.response.set_result(Rows(payload["columns"], rows))
        else:
            found.response.set_result(payload["result"])

    def _fail_calls_to(self, node: str) -> None:
        """Fail all pending calls to a node whose connection has been lost."""
        for call in list(self._pending_calls.values()):
            if call.node == node and not call.response.done():
                text = f"node {self._components.name_of(node)} disconnected before it responded"
                call.response.set_exception(ManagementError(FAILED, text, retryable=True))


def _is_elsewhere(error: ManagementError) -> bool:
    """Return whether a node has only declined because it lacks an object, or does not lead it."""
    return error.code == NOT_FOUND or (error.code == REFUSED and error.retryable)


def _error_payload(error: ManagementError) -> dict[str, object]:
    return {
        "error": [error.code, error.text],
        "plain": error.plain_text,
        "retryable": error.retryable,
    }


def _parse_error(payload: dict[str, Any]) -> ManagementError:
    code, text = payload["error"]
    return ManagementError(code, text, payload["plain"], retryable=payload["retryable"])


def _parse_row_parts(parts: list[bytes]) -> Iterator[list[object]]:
    """Yield the rows of a multipart response, parsing each part only when it is reached."""
    for part in drained(parts):
        yield from json.loads(part)


def _merge_results(responses: list[Result | Rows]) -> Result:
    """Merge the results of several nodes by summing integers."""
    merged: Result = {}
    for response in responses:
        assert not isinstance(response, Rows)
        for name, value in response.items():
            before = merged.get(name)
            if isinstance(before, int) and isinstance(value, int):
                merged[name] = before + value
            else:
                merged[name] = value
    return merged


def _with_columns(columns: list[str], response: Rows) -> Rows:
    """Return the rows of a response, rearranged to match these columns."""
    if response.columns == columns:
        return response
    known = (dict(zip(response.columns, row, strict=True)) for row in response.rows)
    return Rows(columns, ([each.get(column) for column in columns] for each in known))


def _arguments_for_release(command: Command, arguments: Arguments, release: int) -> Arguments:
    """Return the arguments without defaults, or hints and columns that `release` lacks."""
    given = {
        name: value
        for name, value in command.without_defaults(arguments).items()
        if command.parameters[name].hint_since <= release
    }
    if command.listing is not None and "columns" in given:
        newer = {name for name, each in command.listing.columns.items() if each.since > release}
        # An empty list would select the default columns.
        given["columns"] = [name for name in given["columns"] if name not in newer] or ["name"]
    return given
