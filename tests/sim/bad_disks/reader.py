"""A consumer that reads a whole queue or stream, and leaves it as it was."""

from pamqp import commands
from pamqp.commands import Basic

from tests.semantics.peer import Message
from tests.sim.parts import log_in


class Reader:
    """Receives all messages of one queue through `node`, and acknowledges none."""

    def __init__(self, node, name, arguments=None):
        self.name, self.messages = name, []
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

    def close(self):
        self.peer.transport.close()
