"""An administrator pauses and reconfigures busy queues while faults are injected.

Once a command has returned, every node that serves clients must honour it until the next command.
The usual guarantees for messages still apply.
"""

from contextlib import suppress

from amqbroker.management.errors import ManagementError
from amqbroker.management.queue_settings import change_queue
from tests.sim import messages
from tests.sim.administrators import GoneError, commands_of
from tests.sim.parts import Part
from tests.support.peer import Peer

# A queue argument whose changes do not affect the clients.
TIMEOUT = "x-consumer-timeout"
LONG_MS = 10**9


class ChangedQueues(Part):
    """Pauses and reconfigures queues, and tracks the settings that were acknowledged."""

    def __init__(self, run):
        super().__init__(run)
        # Each queue's paused state and timeout. None while a command's outcome is unknown.
        self.paused = dict.fromkeys(messages.QUEUES, False)
        self.timeouts = dict.fromkeys(messages.QUEUES, 0)
        self.hand = self.running = None
        self.queue, self.wanted = "", {}

    def clients(self):
        return [self]

    def step(self):
        if self.running is None:
            self.check_nodes()
            if self.random.random() < 0.05:
                self.begin(self.random.choice(messages.QUEUES), self.random.random() < 0.5)
        elif not self.hand.is_there():
            self.give_up()
        elif self.hand.home.name not in self.cluster.hung:
            self.go_on()

    def begin(self, queue, is_pause):
        """Start a command on the controller, if there is one."""
        controllers = [each for each in self.cluster.up() if each.node.cluster.nodes.is_controller]
        if not controllers:
            return
        self.hand, known = commands_of(self.random.choice(controllers))
        self.queue, place = queue, {"vhost": "/", "name": queue}
        if is_pause:
            is_paused = not self.paused[queue]
            self.told, self.wanted, self.paused[queue] = self.paused, is_paused, None
            self.running = known.run_locally("pause_queue" if is_paused else "resume_queue", place)
        else:
            timeout = self.random.randrange(LONG_MS, 2 * LONG_MS)
            self.told, self.wanted, self.timeouts[queue] = self.timeouts, timeout, None
            self.running = known.run_locally(
                "change_queue", place | {"arguments": {TIMEOUT: timeout}}
            )
        self.go_on()

    def go_on(self):
        try:
            self.running.send(None)
        except StopIteration:
            self.told[self.queue] = self.wanted
            self.running = None
        except ManagementError, GoneError:
            # The change may or may not take effect.
            self.running = None

    def give_up(self):
        running, self.running = self.running, None
        with suppress(GoneError):
            running.close()

    def close(self):
        """Interrupt the running command, as Ctrl-C would."""
        if self.running is not None:
            self.give_up()

    def check_nodes(self):
        """Check that every node that serves clients has the acknowledged settings.

        A node with a hung disk or slow connections is removed from the cluster, and may be the last
        to learn of its removal.
        """
        elections = [node.node.cluster.election for node in self.cluster.up()]
        counted = [each.in_sync.all_nodes() for each in elections if each.in_sync is not None]
        for node in self.cluster.up():
            components = node.node.broker.cluster
            is_left_out = components.is_cut_off() or components.nodes.election.disk_hangs
            is_left_out = is_left_out or any(node.name not in names for names in counted)
            if is_left_out or node.now < self.cluster.now:
                continue
            for name in messages.QUEUES:
                queue = node.node.broker.vhosts["/"].queues[name]
                is_paused, timeout = self.paused[name], self.timeouts[name]
                assert is_paused in (None, queue.settings().is_paused), f"{node.name}: {name}"
                if queue.is_served():
                    assert queue.consumers.is_paused == queue.settings().is_paused
                assert timeout in (None, queue.arguments.get(TIMEOUT, 0)), f"{node.name}: {name}"

    def healed(self):
        """Resume all queues. Any interrupted command has ended by now."""
        for queue in messages.QUEUES:
            self.paused[queue] = True
            self.begin(queue, is_pause=True)
            while self.running is not None:
                self.cluster.advance(0.1)
                self.go_on()
        self.check_nodes()
        assert not any(self.paused.values())
        self.expire()

    def expire(self):
        """Check that queues with a consumer do not expire, whichever node leads them."""
        peer = Peer(self.random.choice(self.cluster.up()).transport())
        peer.handshake()
        for queue in messages.QUEUES:
            channel = peer.open_channel()
            channel.qos(1)
            channel.consume(queue)
            change_queue(self.cluster.administered, "/", queue, {"x-expires": 2000})
        self.cluster.advance(5.0)
        for queue in messages.QUEUES:
            assert queue in self.cluster.administered.vhosts["/"].queues, f"{queue} has expired"
            change_queue(self.cluster.administered, "/", queue, {"x-expires": None})
        self.cluster.advance(0.5)
        peer.close()
