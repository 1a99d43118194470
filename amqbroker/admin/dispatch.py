"""Forwards commands to the nodes of a cluster that execute them (see `registry.On`).

A forwarded command is a CALL packet with a call id, the command's name and its arguments as JSON
(call_arguments.py). The ANSWER packet has the same id and the response as JSON.

Rows are sent in several ANSWERs, each produced within a millisecond, so that a long list stalls the
clients of neither node. All but the last end with MORE_FOLLOWS. A caller announces that it accepts
such parts with TAKES_PARTS in its CALL; any other caller gets the whole list in one ANSWER.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from itertools import chain
from typing import Final, final

from amqbroker.admin.call_arguments import essential_in_use, split_by_release
from amqbroker.admin.queue_lists import QueueList
from amqbroker.admin.registry import (
    BAD_ARGUMENT,
    FAILED,
    REFUSED,
    Arguments,
    Command,
    CommandError,
    Commands,
    On,
    Result,
    Rows,
    next_rows,
)
from amqbroker.cluster.gateway import Call, ClusterGateway
from amqbroker.cluster.links import protocol
from amqbroker.cluster.links.packing import Packer, Unpacker
from amqbroker.cluster.replication.publish_numbers import LIFE_MASK
from amqbroker.management.errors import TRY_AGAIN
from amqbroker.management.listing import QUEUES
from amqbroker.releases import release_of
from amqbroker.server.runner import Runner

# Commands and arguments from this release on are checked against the version of the leader.
LEADER_CHECK_SINCE: Final = 4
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
class CommandDispatcher:
    """Forwards this node's commands, and executes those that other nodes forward to it."""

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
        commands.forwarder = self.forward

    async def forward(
        self, command: Command, arguments: Arguments, node: str
    ) -> Result | Rows | None:
        """Execute a command on the nodes that it is declared for; None if that is this node."""
        others = self._others
        for name, spec in command.parameters.items():
            if spec.is_node:
                arguments[name] = self._node_named(arguments[name])
        if command.since and command.on is not On.LEADER:
            refusal = others.lacks_release(command.since)
            if refusal:
                raise CommandError(REFUSED, f"{command.name}: {refusal}")
        if command.listing is QUEUES:
            queues = QueueList(self._runner.node.broker, arguments)
            answer = await self._ask_all(command, queues.arguments)
            assert isinstance(answer, Rows), answer
            return queues.completed(answer)
        if command.on is On.ALL_NODES:
            return await self._ask_all(command, arguments)
        executor = self._executor(command, arguments, node)
        return await self._ask(executor, command, arguments) if executor else None

    def _executor(self, command: Command, arguments: Arguments, node: str) -> str:
        """Return the id of the other node that must execute a command, or "" for this node."""
        others = self._others
        if command.on is On.CONTROLLER:
            if others.is_controller():
                return ""
            controller = others.controller()
            if not controller:
                raise CommandError(
                    REFUSED, f"the cluster has no controller at the moment{TRY_AGAIN}"
                )
            return controller
        if command.on is On.LEADER:
            leader = self._leader(arguments["vhost"], arguments["name"])
            if leader in ("", others.home):
                return ""
            self._check_leader_version(leader, command, arguments)
            return leader
        named = self._member(node) if node else ""
        if named in ("", others.home):
            return ""
        if command.on is On.LOCAL_NODE:
            text = f"node '{node}' is another one: {command.name} works on the machine of its node"
            raise CommandError(REFUSED, text)
        return named

    def _check_leader_version(self, leader: str, command: Command, arguments: Arguments) -> None:
        """Raise CommandError if the leader lacks the command or an essential argument."""
        features = [(command.name, command.since)] + [
            (f"{command.name} with '{spec.name}'", spec.since.release)
            for spec in essential_in_use(command, arguments)
        ]
        for feature, release in features:
            if release < LEADER_CHECK_SINCE:
                continue
            found = self._others.nodes.election.neighbours.get(leader)
            if found is not None and found.version and release_of(found.version) < release:
                text = (
                    f"{feature}: the queue's leader, node '{found.member.name}', "
                    f"runs the older version {found.version}. Upgrade that node first"
                )
                raise CommandError(REFUSED, text)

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

    async def _ask_all(self, command: Command, arguments: Arguments) -> Result | Rows:
        """Ask every node, and make one answer of all."""
        nodes = self._others.linked_nodes()
        answers: list[Result | Rows] = []
        errors: list[CommandError] = []
        asked = [self._ask(node, command, arguments) for node in nodes]
        own = self._commands.run_here(command.name, arguments)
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

    async def _ask(self, node: str, command: Command, arguments: Arguments) -> Result | Rows:
        """Let this node carry out a command."""
        call_id = self._next_id
        self._next_id += 1
        answered: asyncio.Future[Result | Rows] = self._runner.loop.create_future()
        self._asked[call_id] = Asked(node, answered)
        packer = Packer()
        packer.number(call_id)
        packer.text(command.name)
        oldest, *additions = split_by_release(command, arguments)
        packer.blob(json.dumps(oldest).encode())
        packer.number(TAKES_PARTS)
        for added in additions:
            packer.blob(json.dumps(added).encode())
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
