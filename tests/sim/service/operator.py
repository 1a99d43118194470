"""An operator who runs every recovery command that a node advises, on any node that advises it.

The commands are the real ones. The operator reads the logs, `cluster_status` and the refusals, and
accepts every loss, because the stopped nodes supposedly cannot return. Only the messages that no
running node has may then be lost.
"""

import asyncio
import re
import selectors
from types import SimpleNamespace

import anyio

from amqbroker.commands.handlers.cluster import ClusterCommands
from amqbroker.commands.registry import Commands, On
from amqbroker.management.errors import ManagementError
from tests.sim.administrators import Hand
from tests.sim.answers import WAIT_S_MAX
from tests.sim.service.cluster import TICK_S

ADVICE = re.compile(r"\b(take_over|let_lead|forget_cluster_node|declare_node_dead)\b")
NODE_NAME = re.compile(r"node-(\w)")
BODY = re.compile(rb"<\d+>")
ROUNDS_MAX = 4


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that runs the cluster, on the cluster's clock, while its tasks wait."""

    def __init__(self, cluster):
        class Selector(selectors.SelectSelector):
            def select(self, timeout=None):
                if timeout != 0:
                    cluster.tick()
                return []

        super().__init__(Selector())
        self.time = lambda: cluster.now


class _Runner(Hand):
    @property
    def now(self):
        return self.home.now

    async def wait_turn(self):
        await anyio.sleep(TICK_S / 2)


class _Network:
    """Stands in for a node's probes and its session with ZooKeeper."""

    latest = SimpleNamespace(servers=[], split="")

    def __init__(self, node):
        self._node, self._cluster = node, node.cluster

    def is_available(self):
        cluster = self._cluster
        return not cluster.register_is_away and self._node.name not in cluster.without_register

    async def find_running(self, nodes, **_options):
        for name in sorted(nodes):
            is_connected = self._node.node.cluster.nodes.is_up(name)
            if not (is_connected or self._cluster.is_stopped(self._cluster.nodes[name])):
                return f"node 'node-{name}' is running, although it is not connected"
        return ""

    def error(self):
        return ""

    def cause(self, _node):
        return ""

    def credential_warnings(self):
        return []

    plaintext_nodes = credential_warnings


class Operator:
    def __init__(self, cluster, random, applications, faults):
        self._cluster, self._random = cluster, random
        self._applications, self._faults = applications, faults
        self._read_counts = dict.fromkeys(cluster.nodes.values(), 0)

    def _commands(self, node):
        known, network = Commands(), _Network(node)
        parts = (node.node.cluster, node.broker.cluster, network, network, network, network)
        ClusterCommands(_Runner(node), known, *parts)
        return known

    def run(self, node, command, /, **arguments):
        """Return a command's result, or the text of its error."""
        cluster = self._cluster
        if self._commands(node)[command].on is On.CONTROLLER:
            node = cluster.controller()
            if node is None:
                return "there is no controller"

        async def run():
            with anyio.move_on_after(WAIT_S_MAX):
                try:
                    return await self._commands(node).run_locally(command, arguments)
                except ManagementError as error:
                    return error.text
            cluster.report("C unanswered operator", f"{command} on {node.name} does not end")
            return ""

        return anyio.run(run, backend_options={"loop_factory": lambda: _Loop(cluster)})

    def skip_logs(self):
        """Ignore the advice so far, which concerns faults that have ended."""
        self._read_counts = {node: len(node.log_lines) for node in self._read_counts}

    def _advice(self):
        """Return the commands that nodes have advised since the last call, with those nodes."""
        found = []
        for node in self._ranking():
            status = self.run(node, "cluster_status")
            lines = node.log_lines[self._read_counts[node] :]
            text = " ".join([*lines, status["waiting"], *status["warnings"]])
            found += [(node, command) for command in dict.fromkeys(ADVICE.findall(text))]
        self.skip_logs()
        return found

    def _ranking(self):
        """Return the running nodes in the order of preference, usually the worst first."""
        nodes = self._random.sample(self._cluster.up(), len(self._cluster.up()))
        if self._random.random() < 0.7:
            nodes.sort(key=lambda node: len(self._messages_of(node)))
        return nodes

    def follow_advice(self):
        """Return whether any command has changed the members or the leaders."""
        has_acted = False
        for _ in range(ROUNDS_MAX):
            if not any(self._follow(node, command) for node, command in self._advice()):
                break
            has_acted = True
            self._cluster.wait(3.0)
        return has_acted

    def _follow(self, node, command, *, may_redirect=True):
        cluster, random = self._cluster, self._random
        stopped = [name for name, each in cluster.nodes.items() if cluster.is_stopped(each)]
        stopped = [name for name in stopped if name not in self._faults.forgotten]
        if not stopped:
            return False
        if command == "declare_node_dead":
            for name in stopped:
                self.run(node, command, node=f"node-{name}")
            return False
        subject = self._ranking()[0].name if command == "let_lead" else random.choice(stopped)
        arguments = {} if command == "take_over" else {"node": f"node-{subject}"}
        if command == "forget_cluster_node" and random.random() < 0.7:
            # The node is expected back, which keeps most runs at their size.
            return False
        result = self.run(node, command, **arguments)
        if isinstance(result, str) and "--force" in result:
            self._give_up_stopped_nodes()
            result = self.run(node, command, **arguments, force=True)
        cluster.note(f"{command} {arguments.get('node', '')} on {node.name}: {str(result)[:150]}")
        if not isinstance(result, str):
            if command == "forget_cluster_node":
                self._faults.forgotten.add(subject)
            elif command == "take_over":
                cluster.wait(1.0)
                if waiting := self.run(node, "cluster_status")["waiting"]:
                    cluster.report("stale advice", f"after take_over, {node.name} is {waiting}")
            return command != "let_lead" or result["queues"] > 0
        named = [cluster.nodes[name] for name in NODE_NAME.findall(result)]
        named = [each for each in named if each in cluster.up()] or [node]
        return may_redirect and any(
            self._follow(named[0], each, may_redirect=False) for each in ADVICE.findall(result)
        )

    def _give_up_stopped_nodes(self):
        applications, held = self._applications, set()
        for node in self._cluster.nodes.values():
            if not self._cluster.is_stopped(node):
                held |= self._messages_of(node)
        for publish in applications.publishes.values():
            publish.is_given_up = publish.is_given_up or publish not in held

    def _messages_of(self, node):
        """Return the publishes on a node's disk, for the queues of which it has a replica.

        Dead letters are left out, because the disk does not show which queue they are in.
        """
        applications = self._applications
        names = [
            name
            for name, queue in node.queues().items()
            if name in applications.declarations and applications.target_of(name) == name
            if node.name in (queue.placement.replicas if queue.placement else [queue.leader])
        ]
        found = (applications.publishes.get(body) for body in BODY.findall(node.stored()))
        return {each for each in found if each is not None and each.queue in names}
