"""A consumer that reads a whole queue or stream without removing any message."""

from pamqp import commands
from pamqp.commands import Basic

from tests.sim.parts import log_in
from tests.support.peer import Message

# The start of the body of a publish that repeats the id of a confirmed message.
DUPLICATE = b"duplicate of "


class Reader:
    """Receives all messages of one queue through `node`, and acknowledges none."""

    def __init__(self, node, name, arguments=None):
        self.node, self.name, self.messages = node, name, []
        self.is_consuming = False
        self.peer = log_in(node)
        self.peer.send(1, commands.Channel.Open())
        self.peer.send(1, Basic.Qos(prefetch_count=65535))
        self.peer.send(1, Basic.Consume(queue=name, arguments=arguments))

    def read(self):
        """Process the received frames, and return whether there were any."""
        items = self.peer.waiting()
        for number, item in items:
            self.peer._inbox[number].popleft()
            if isinstance(item, Message):
                self.messages.append(item)
            else:
                self.is_consuming = isinstance(item, Basic.ConsumeOk)
        self.is_consuming &= not self.peer.transport.closed
        return bool(items)

    def is_waiting(self):
        """Return whether the queue still has messages that this reader has not received."""
        if not self.is_consuming:
            return False
        queue = self.node.node.broker.vhosts["/"].queues[self.name]
        return queue.ready_count() > (0 if queue.stream is None else len(self.messages))

    def close(self):
        self.peer.transport.close()
