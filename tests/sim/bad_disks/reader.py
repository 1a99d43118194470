"""A consumer that reads a whole queue or stream, and leaves it as it was."""

from pamqp import commands
from pamqp.commands import Basic, Queue

from tests.semantics.peer import Message
from tests.sim.parts import log_in

# The start of the body of a publish that repeats the id of a confirmed message.
DUPLICATE = b"duplicate of "


class Reader:
    """Receives all messages of one queue through `node`, and acknowledges none."""

    def __init__(self, node, name, arguments=None):
        self.name, self.messages = name, []
        self.is_consuming, self._is_stream = False, arguments is not None
        # The number of messages that the queue has said it holds, but has not delivered.
        self.withheld = 0
        self.peer = log_in(node)
        self.peer.send(1, commands.Channel.Open())
        self.peer.send(1, Basic.Qos(prefetch_count=65535))
        self.peer.send(1, Basic.Consume(queue=name, arguments=arguments))

    def read(self):
        """Process the received frames, and return whether the consumer got any."""
        items = self.peer.waiting()
        for number, item in items:
            self.peer._inbox[number].popleft()
            if isinstance(item, Message):
                self.messages.append(item)
            elif isinstance(item, Queue.DeclareOk):
                # A stream also counts the messages that it has delivered.
                self.withheld = max(0, item.message_count - self._is_stream * len(self.messages))
            else:
                self.is_consuming = isinstance(item, Basic.ConsumeOk)
        self.is_consuming &= not self.peer.transport.closed
        return any(not isinstance(item, Queue.DeclareOk) for _, item in items)

    def ask_for_count(self):
        self.peer.send(1, Queue.Declare(queue=self.name, passive=True))

    def close(self):
        self.peer.transport.close()
