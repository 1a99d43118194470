"""Commands on a cluster: any node takes them, and they are carried out where their subject is.

    controller   what changes definitions
    leader       messages of one queue
    all          what each node has of its own, such as connections; the answers become one
    here         everything else: all nodes know it, or it is about one node, which may be named

A command that goes to another node is a CALL of its name and arguments; the ANSWER is what the
control socket would say. Both are a number, which is the same in both, and JSON.

The rows of a list come in many ANSWERs, each made in a millisecond, so that no client of either
node notices a long list. All but the last have a further number. A node that takes answers in parts
says so by a further number in its CALL. Other nodes get the whole list in one ANSWER.

Arguments that version 0.2 refuses follow that number, and then those that version 0.3 refuses. A
version does not read what follows the parts that it knows.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from itertools import chain
from typing import Final, final

from amqbroker.admin.control import (
    BAD_ARGUMENT,
    FAILED,
    REFUSED,
    Arguments,
    Carrier,
    CommandError,
    Commands,
    Result,
    Rows,
    next_rows,
)
from amqbroker.admin.queue_lists import QueueList
from amqbroker.cluster.gateway import Call, ClusterGateway
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.replication.publish_numbers import LIFE_MASK
from amqbroker.management.errors import TRY_AGAIN
from amqbroker.management.state_columns import STATE_COLUMNS
from amqbroker.releases import release_for, release_of
from amqbroker.server.runner import Runner

CONTROLLER: Final = frozenset(
    {
        *("add_user", "change_password", "delete_user", "clear_password", "set_user_tags"),
        *("set_user_limits", "clear_user_limits", "set_permissions", "clear_permissions"),
        *("set_topic_permissions", "clear_topic_permissions"),
        *("add_vhost", "update_vhost_metadata", "set_vhost_tags", "delete_vhost"),
        *("set_vhost_limits", "clear_vhost_limits"),
        *("set_policy", "set_operator_policy", "clear_policy", "clear_operator_policy"),
        *("set_parameter", "clear_parameter", "set_global_parameter", "clear_global_parameter"),
        *("import_definitions", "forget_cluster_node", "apply_configuration"),
        *("rebalance", "let_lead"),
        *("change_queue", "pause_queue", "resume_queue"),
        *("declare_queue", "declare_exchange", "delete_exchange", "bind", "unbind"),
    }
)
LEADER: Final = frozenset(
    {
        *("purge_queue", "delete_queue", "get", "peek", "queue_samples"),
        *("move_messages", "cancel_move"),
        *("lease_messages", "settle_messages", "list_unacknowledged"),
        *("list_blocked_groups", "retry_now"),
    }
)
ALL: Final = frozenset(
    {
        *("list_connections", "list_channels", "list_consumers"),
        *("close_connection", "close_all_connections", "trace_on", "trace_off", "list_nodes"),
        *("list_moves", "list_findings"),
    }
)
LIST_QUEUES: Final = "list_queues"
DECLARE: Final = "declare_queue"
MOVE: Final = "move_messages"
DESTINATION: Final = "destination"
# The arguments that version 0.2 does not know, and those of all lists.
NEWER: Final = {
    DECLARE: ("node",),
    "list_nodes": ("vhosts", "minutes"),
    MOVE: ("rate", "count", "where", "wait", "user"),
}
NEWER_OF_LISTS: Final = ("names",)
# The columns that version 0.2 does not know. The rows of its nodes have null there.
COLUMNS: Final = "columns"
NEWER_COLUMNS: Final = {
    "list_queues": (
        *("messages_delayed", "messages_grouped", "deduplicated", "ready_samples"),
        *("consumer_capacity", "consumer_utilisation"),
    ),
    "list_consumers": ("idle_reason", "user_provided_name"),
}
# The commands for a leader, the arguments and the columns of queues that version 0.3 does not know.
NEWEST_RELEASE: Final = 4
NEWEST_COMMANDS: Final = ("list_blocked_groups", "retry_now")
NEWEST: Final = {"peek": ("state",)}
NEWEST_COLUMNS: Final = frozenset(STATE_COLUMNS) - {"messages_unacknowledged", "messages_delayed"}
# What only the control socket of a node does: it could not answer another node any more.
OWN: Final = frozenset({"shutdown", "stop_app", "start_app"})
# An import of a large file takes as long as it takes; a node that dies ends the wait at once.
ANSWER_S: Final = 600.0
# A call's number: the life of the node that asks, and so many bits of its own.
ID_BITS: Final = 32
# The further numbers of a CALL and of an ANSWER.
TAKES_PARTS: Final = 1
MORE_FOLLOWS: Final = 1
# With more than this on the way to a node, the next rows for it wait. Publishers that wait for the
# same link do so at a multiple of it.
UNDER_WAY_BYTES_MAX: Final = 128 * 1024


@final
class NodeAwayError(CommandError):
    """The node that must carry out a command cannot be reached. It may work after a failover."""

    def __init__(self, text: str) -> None:
        super().__init__(FAILED, text)


@final
class Asked:
    """A command that another node carries out, and what has come of its answer."""

    def __init__(self, node: str, answer: asyncio.Future[Result | Rows]) -> None:
        self.node = node
        self.answer = answer
        self.parts: list[bytes] = []


@final
class CommandDispatcher(Carrier):
    """Carries commands to other nodes, and theirs out here."""

    def __init__(self, runner: Runner, commands: Commands, others: ClusterGateway) -> None:
        self._runner = runner
        self._commands = commands
        self._others = others
        self._asked: dict[int, Asked] = {}
        # However many lists other nodes want, one of them goes on in each round of the event loop.
        self._turn = asyncio.Lock()
        # What is still on the way for an earlier life of this node answers none of its questions.
        self._next_id = ((others.life & LIFE_MASK) << ID_BITS) + 1
        self._tasks: set[asyncio.Task[None]] = set()
        commands.carrier = self

    async def carry(self, name: str, arguments: Arguments, node: str) -> Result | Rows | None:
        """The answer of whoever carries it out; None if that is to be done here."""
        others = self._others
        if name == DECLARE:
            arguments["node"] = self._node_named(arguments.text("node"))
        release = release_for([name])
        refusal = others.lacks_release(release) if release > 0 else ""
        if refusal:
            raise CommandError(REFUSED, f"{name}: {refusal}")
        if name in CONTROLLER and not others.is_controller():
            controller = others.controller()
            if not controller:
                raise CommandError(
                    REFUSED, f"the cluster has no controller at the moment{TRY_AGAIN}"
                )
            return await self._ask(controller, name, arguments)
        if name in LEADER:
            leader = self._leader(arguments.text("vhost"), arguments.text("name"))
            if leader and leader != others.home:
                self._check_knows(leader, name, arguments)
                return await self._ask(leader, name, arguments)
        if name == LIST_QUEUES:
            queues = QueueList(self._runner.node.broker, arguments)
            answer = await self._ask_all(name, queues.arguments)
            assert isinstance(answer, Rows), answer
            return queues.completed(answer)
        if name in ALL:
            return await self._ask_all(name, arguments)
        named = self._member(node) if node else ""
        if name in CONTROLLER or name in LEADER or named in ("", others.home):
            return None
        if name in OWN:
            what = f"node '{node}' is another one: {name} works on the machine of its node"
            raise CommandError(REFUSED, what)
        return await self._ask(named, name, arguments)

    def _check_knows(self, leader: str, name: str, arguments: Arguments) -> None:
        """Raise CommandError if a queue's leader would refuse a command, or ignore an argument."""
        used = [f"{name} with '{key}'" for key in NEWEST.get(name, ()) if arguments[key]]
        if not used and name not in NEWEST_COMMANDS:
            return
        found = self._others.nodes.election.neighbours.get(leader)
        if found is not None and found.version and release_of(found.version) < NEWEST_RELEASE:
            what = (
                f"{used[0] if used else name}: the queue's leader, node '{found.member.name}', "
                f"runs the older version {found.version}. Upgrade that node first"
            )
            raise CommandError(REFUSED, what)

    def _node_named(self, name: str) -> str:
        """The id of a node that runs, by its name or by RabbitMQ's; this node if there is none.
        Raises CommandError."""
        others = self._others
        found = self._member(name) if name else others.home
        if not found or not others.is_up(found):
            raise CommandError(BAD_ARGUMENT, f"node '{name}' does not run in this cluster")
        return found

    def _member(self, name: str) -> str:
        """The id of a node by its name or by RabbitMQ's; empty if there is none."""
        names = (name, name.partition("@")[2])
        found = (self._others.nodes.member_named(each, is_running=True) for each in names)
        return next(filter(None, found), "")

    def _leader(self, vhost_name: str, name: str) -> str:
        """The node that has a queue's messages; empty if there is no such queue."""
        vhost = self._runner.node.broker.vhosts.get(vhost_name)
        queue = None if vhost is None else vhost.queues.get(name)
        return "" if queue is None else queue.leader

    async def _ask_all(self, name: str, arguments: Arguments) -> Result | Rows:
        """Ask every node, and make one answer of all."""
        nodes = self._others.linked_nodes()
        answers: list[Result | Rows] = []
        errors: list[CommandError] = []
        asked = [self._ask(node, name, arguments) for node in nodes]
        own = self._commands.run_here(name, arguments)
        for answer in await asyncio.gather(own, *asked, return_exceptions=True):
            if isinstance(answer, CommandError):
                errors.append(answer)
            elif isinstance(answer, BaseException):
                raise answer
            else:
                answers.append(answer)
        if not answers:
            raise errors[0]
        return _together(answers)

    async def _ask(self, node: str, name: str, arguments: Arguments) -> Result | Rows:
        """Let this node carry out a command."""
        call_id = self._next_id
        self._next_id += 1
        answered: asyncio.Future[Result | Rows] = self._runner.loop.create_future()
        self._asked[call_id] = Asked(node, answered)
        packer = Packer()
        packer.number(call_id)
        packer.text(name)
        known, newest = without_newest(name, arguments)
        older, newer = divided(name, known)
        packer.blob(json.dumps(older).encode())
        packer.number(TAKES_PARTS)
        packer.blob(json.dumps(newer).encode())
        packer.blob(json.dumps(newest).encode())
        try:
            if not self._others.call(node, protocol.CALL, packer.take()):
                raise NodeAwayError(f"node {self._others.name_of(node)} is not there")
            self._runner.end_turn()
            async with asyncio.timeout(ANSWER_S):
                return await answered
        except TimeoutError:
            what = f"node {self._others.name_of(node)} did not answer within {ANSWER_S:.0f} s"
            raise CommandError(FAILED, what) from None
        finally:
            del self._asked[call_id]

    def flush(self) -> None:
        """After a turn: what other nodes ask and answer."""
        for call in self._others.take_calls():
            if call.kind == protocol.CALL:
                task = self._runner.loop.create_task(self._carry_out(call))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)
            elif call.kind == protocol.ANSWER:
                self._answered(Unpacker(call.body))
            else:
                self._lost(call.node)

    async def _carry_out(self, call: Call) -> None:
        unpacker = Unpacker(call.body)
        call_id, name = unpacker.number(), unpacker.text()
        arguments = json.loads(unpacker.blob())
        takes_parts = unpacker.has_more() and unpacker.number() == TAKES_PARTS
        while unpacker.has_more():
            arguments |= json.loads(unpacker.blob())
        try:
            answer = await self._commands.run_here(name, arguments)
            if isinstance(answer, Rows):
                rest = await self._send_rows(call.node, call_id, answer, takes_parts)
                said = f'{{"columns": {json.dumps(answer.columns)}, "rows": [{rest}]}}'
            else:
                said = json.dumps({"result": answer})
        except CommandError as error:
            said = json.dumps({"error": [error.code, error.text], "plain": error.plain})
        self._answer(call.node, call_id, said)

    async def _send_rows(self, node: str, call_id: int, listing: Rows, takes_parts: bool) -> str:
        """Make the rows, and send them to a node that takes parts. What is left for the last answer
        is returned as JSON."""
        left: list[str] = []
        while True:
            async with self._turn:
                rows = next_rows(listing)
                if not rows:
                    return ", ".join(left)
                left.append(json.dumps(rows)[1:-1])
                if takes_parts:
                    self._answer(node, call_id, f"[{left.pop()}]", MORE_FOLLOWS)
                await asyncio.sleep(0)
            while takes_parts and self._others.under_way(node) > UNDER_WAY_BYTES_MAX:
                await self._runner.wait_turn()

    def _answer(self, node: str, call_id: int, said: str, *further: int) -> None:
        packer = Packer()
        packer.number(call_id)
        packer.blob(said.encode())
        for number in further:
            packer.number(number)
        self._others.call(node, protocol.ANSWER, packer.take())
        self._runner.end_turn()

    def _answered(self, unpacker: Unpacker) -> None:
        found = self._asked.get(unpacker.number())
        if found is None or found.answer.done():
            return
        part = unpacker.blob()
        if unpacker.has_more():
            found.parts.append(part)
            return
        said = json.loads(part)
        if "error" in said:
            code, text = said["error"]
            # Nodes of version 0.2 have no plain words.
            found.answer.set_exception(CommandError(code, text, said.get("plain", "")))
        elif "rows" in said:
            rows = chain(_rows_in(found.parts), said["rows"])
            found.answer.set_result(Rows(said["columns"], rows))
        else:
            found.answer.set_result(said["result"])

    def _lost(self, node: str) -> None:
        """Nothing more comes from this node: whoever waits for it hears so."""
        for asked in list(self._asked.values()):
            if asked.node == node and not asked.answer.done():
                what = f"node {self._others.name_of(node)} went away before it answered"
                asked.answer.set_exception(NodeAwayError(what))


def without_newest(name: str, arguments: Arguments) -> tuple[Arguments, Result]:
    """The arguments that version 0.3 knows, and the newest ones, which it does not read."""
    newest = {key: arguments[key] for key in NEWEST.get(name, ())}
    known = Arguments({key: value for key, value in arguments.items() if key not in newest})
    if name == LIST_QUEUES:
        newest[COLUMNS] = columns = arguments.texts(COLUMNS)
        known[COLUMNS] = [column for column in columns if column not in NEWEST_COLUMNS]
    return known, newest


def divided(name: str, arguments: Arguments) -> tuple[Result, Result]:
    """The arguments that version 0.2 knows, and the newer ones, which it does not read."""
    names = (*NEWER.get(name, ()), *NEWER_OF_LISTS)
    newer = {key: arguments[key] for key in names if key in arguments}
    older = {key: value for key, value in arguments.items() if key not in newer}
    if name in NEWER_COLUMNS and COLUMNS in arguments:
        newer[COLUMNS] = columns = arguments.texts(COLUMNS)
        known = [column for column in columns if column not in NEWER_COLUMNS[name]]
        older[COLUMNS] = known or (columns and ["name"])
    if name == MOVE and (
        not arguments["wait"] or arguments["rate"] or arguments["count"] or arguments["where"]
    ):
        # That version would move all messages at once. Without a destination it refuses.
        newer[DESTINATION] = older.pop(DESTINATION)
    return older, newer


def _rows_in(parts: list[bytes]) -> Iterator[list[object]]:
    """The rows of these parts, each of which is read when its rows are wanted."""
    for part in parts:
        yield from json.loads(part)


def _together(answers: list[Result | Rows]) -> Result | Rows:
    """Rows behind each other, numbers added up."""
    first = answers[0]
    if isinstance(first, Rows):
        return Rows(first.columns, _all_rows(answers))
    whole: Result = {}
    for answer in answers:
        assert not isinstance(answer, Rows)
        for name, value in answer.items():
            before = whole.get(name)
            if isinstance(before, int) and isinstance(value, int):
                whole[name] = before + value
            else:
                whole[name] = value
    return whole


def _all_rows(answers: list[Result | Rows]) -> Iterator[list[object]]:
    """The rows of all nodes, with the columns of the first one."""
    columns: list[str] = []
    for answer in answers:
        assert isinstance(answer, Rows)
        columns = columns or answer.columns
        if answer.columns == columns:
            yield from answer.rows
        else:
            for row in answer.rows:
                known = dict(zip(answer.columns, row, strict=True))
                yield [known.get(column) for column in columns]
