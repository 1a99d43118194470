"""A cluster with the default settings, whose nodes also do what the server does around a `Node`:
they measure their disks, probe their peers, report readiness, refuse clients while cut off, and
stop in stages.
"""

from types import SimpleNamespace

from msgspec.structs import replace

from amqbroker.commands.handlers.health import HealthCommands
from amqbroker.commands.handlers.maintenance import STOP_HANDOVERS_S_MAX
from amqbroker.commands.registry import Commands
from amqbroker.config.model import Cluster
from amqbroker.lifecycle.shutdown import FLUSH_TIMEOUT_S, WIND_DOWN_TIMEOUT_S
from amqbroker.store.format.records import journal_name
from tests.sim.bystanders.client import VHOST
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.memory import ClusterNode

DISK_FREE_LIMIT = 1_000_000
LARGE_DISK = 1 << 40
MEASURE_INTERVAL_S = 1.0
TICK_S = 0.1


class ServerNode(ClusterNode):
    capacity = LARGE_DISK

    def _config(self):
        return replace(super()._config(), cluster=self.cluster.settings)

    def _start(self):
        super()._start()
        self.has_joined = self.is_refusing = self.is_stopping = False
        self.node.limit_disk(DISK_FREE_LIMIT)
        self.node.limit_memory(1 << 39, 1 << 39)
        admin = SimpleNamespace(commands=Commands(), failure=str, under_maintenance=False)
        self._health = HealthCommands(self.node, SimpleNamespace(are_suspended=False), admin)
        self._measure()

    def used_bytes(self):
        disk = self._disk
        return sum(map(len, [*disk.files.values(), *disk.segments.values(), disk.snapshot or b""]))

    def stored(self):
        """Return the plaintext of the journal and the segments."""
        disk = self._disk
        files = {journal_name(number): data for number, data in disk.files.items()} | disk.segments
        return b"".join(disk.keys.plaintext(name, bytes(data)) for name, data in files.items())

    def _measure(self):
        self._measured_at = self.now
        self.node.disk_measured(max(self.capacity - self.used_bytes(), 0), self.now)
        # A load balancer keeps asking, and the answer depends on the earlier ones.
        self.unready_reason()

    def unready_reason(self):
        """Return the reason for which `check_ready` fails, or an empty string."""
        try:
            self._health.health().send(None)
        except StopIteration as end:
            return end.value["reason"]
        raise AssertionError("the health check waits")

    def accepts_clients(self):
        return self.has_joined and not (self.is_refusing or self.is_stopping)

    def pass_deadline(self):
        member = self.node.cluster
        if not self.has_joined and member.nodes.is_ready and member.election.is_member():
            self.has_joined = True
            self.node.start_serving(0)
        was_refusing = self.is_refusing
        self.is_refusing = self.has_joined and member.election.must_close_clients(self.now)
        if self.is_refusing and not was_refusing:
            self.node.shut_down("cut off from the cluster", self.now, is_stopping=False)
        if self.now - self._measured_at >= MEASURE_INTERVAL_S:
            self._measure()
            self._probe_ports()
        super().pass_deadline()

    def _probe_ports(self):
        """Notice the closed ports of stopped nodes, as server/cluster/reachability.py does."""
        cluster, nodes = self.cluster, self.node.cluster.nodes
        for name, other in cluster.nodes.items():
            is_cut = frozenset((name, self.name)) in cluster.cuts
            if not (other.is_up or is_cut or nodes.is_up(name)):
                nodes.declare_dead(name)

    def turn(self):
        count, is_busy = len(self.log_lines), super().turn()
        for line in self.log_lines[count:]:
            if not line.startswith("connection "):
                self.cluster.timeline.append(f"{self.now - 1000:.1f}     {self.name}: {line}")
        return is_busy

    def queues(self):
        vhost = self.broker.vhosts.get(VHOST)
        return {} if vhost is None else vhost.queues


class ServiceCluster(DefaultCluster):
    """Time passes only in `tick`, and a client's input waits for the next turn."""

    demotes_lagging_nodes = True

    def __init__(self, names, **settings):
        # The first description of each kind of violation. A run continues after one.
        self.findings = {}
        # Called after each tick.
        self.on_tick = lambda: None
        # The silent nodes whose machines are dead. The others in `hung` have only paused.
        self.dead = set()
        self.lagging = set()
        # The faults and commands, and the same with the logs and findings in between.
        self.history, self.timeline = [], []
        super().__init__(names, **settings)
        self.is_busy = True

    def create_node(self, name):
        return ServerNode(self, name)

    def on_formed(self):
        """Admit no bystanders, whose replicas would be on every node before any upgrade."""

    def on_overdue(self, problem):
        kind = "publish" if problem.startswith("a publish") else "command"
        self.report(f"C unanswered {kind}", problem)

    def report(self, kind, text):
        if kind not in self.findings:
            self.findings[kind] = f"{kind}: at {self.now - 1000:.1f}, {text}"
            self.timeline.append(self.findings[kind])

    def note(self, text):
        self.history.append(f"{self.now - 1000:.1f} {text}")
        self.timeline.append(self.history[-1])

    def use_default_settings(self):
        """Give each node the default settings at its next start."""
        self.settings = Cluster()

    def controller(self):
        """Return the running node that the register names, if it acts as the controller."""
        node = self.nodes[self.register.controller]
        return node if node in self.up() and node.node.cluster.nodes.is_controller else None

    def accepting(self):
        return [node for node in self.up() if node.accepts_clients()]

    def is_stopped(self, node):
        return not node.is_up or node.name in self.dead

    def tick(self, seconds=TICK_S):
        self.now += seconds
        for node in self.up():
            node.now = self.now
            node.pass_deadline()
        while self.turn():
            pass
        self.on_tick()

    def wait(self, seconds, is_over=lambda: False, tick_s=TICK_S):
        """Let time pass until `is_over` returns True, and return whether it has."""
        end = self.now + seconds - 1e-6
        while not is_over():
            if self.now >= end:
                return False
            self.tick(tick_s)
        return True

    def resume(self):
        self.hung -= self.dead
        self.wake()
        self.hung |= self.dead

    def shut_down(self, node):
        """Stop a running node with the stages and time limits of lifecycle/shutdown.py."""
        components = node.broker.cluster

        def has_handed_over():
            if controller := self.controller():
                controller.broker.cluster.handovers.rebalance(only_draining=True)
            return not components.queue_leaders.has_current_mirrors()

        if not components.is_cut_off():
            components.is_draining = True
            components.broadcast_status()
            self.wait(STOP_HANDOVERS_S_MAX, has_handed_over)
        node.is_stopping = True
        node.node.shut_down("shutdown", self.now)
        self.wait(2 * WIND_DOWN_TIMEOUT_S, node.broker.cleanup.is_idle)
        self.tick()
        for connection_id in list(node._connections):
            node.lose(connection_id)
        self.wait(WIND_DOWN_TIMEOUT_S, lambda: node.node.wind_down(self.now), TICK_S / 4)
        node.node.stop(self.now)
        self.tick()
        self.wait(FLUSH_TIMEOUT_S, lambda: node._batch is None)
        node.stop()
