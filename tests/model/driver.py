"""The part of a run that does not depend on the model: the node, random choices and the trace."""

from contextlib import contextmanager

from pamqp.commands import Basic

from tests.model.node import Node
from tests.model.view import Shown, View
from tests.support.messages import Message, show


class Driver:
    """Sends methods and commands to a node, and collects the node's replies."""

    def __init__(self, random, **node_options):
        self.random = random
        self.pages = random.random() < 0.4
        self.node = self.create_node(**node_options)
        self.view = View()
        self.wires = {}  # the real channel of each channel of the model
        self.answers = {}  # by channel: everything received except deliveries, cancels and confirms
        self.confirms = {}  # by channel: whether each publish was acknowledged
        self.last_tags = {}  # by channel: the latest delivery tag
        self.numbers = 0
        self.story = [f"{'no' if self.pages else 'enough'} memory"]

    def create_node(self, **options):
        return Node(pages=self.pages, **options)

    def begin_step(self, seed):
        self.random.seed(seed)

    def tell(self, line):
        """Add a line to the trace of the run."""
        self.story.append(line)

    def number(self):
        """Return a new unique number for a connection, consumer or message."""
        self.numbers += 1
        return self.numbers

    def chance(self, share):
        """Return True with probability `share`."""
        return self.random.random() < share

    def pick(self, things):
        """Return a random item, or None if there is none.

        Early items are more likely, so that successive steps tend to act on the same objects.
        """
        things = list(things)
        return things[int(len(things) * self.random.random() ** 1.5)] if things else None

    @contextmanager
    def one_turn(self):
        """Make the node process everything sent inside the block in a single turn."""
        self.node.memory_node.paused = True
        yield
        self.node.memory_node.paused = False

    def call(self, channel, method, *kinds):
        """Send a method and return its reply, which must be one of `kinds`. Without `kinds`, expect
        no reply."""
        self.tell(f"{channel}: {show(method)}")
        self.wires[channel].send(method)
        self.hear()
        answers = self.answers.pop(channel, [])
        methods = [getattr(answer, "method", answer) for answer in answers]
        is_right = len(methods) == bool(kinds) and all(type(each) in kinds for each in methods)
        assert is_right, f"the answer is {[show(each) for each in methods]}"
        return answers[0] if kinds else None

    def ctl(self, command, **arguments):
        """Run a control command and add it to the trace."""
        self.tell(f"ctl {command} {arguments}")
        return self.node.ctl(command, **arguments)

    def hear(self):
        """Run the node until it is idle, and sort what each channel has received."""
        self.node.run()
        self.sort_received()

    def sort_received(self):
        """Sort what each channel has received so far, and check the order of its tags."""
        for channel, wire in self.wires.items():
            wire.peer.waiting()
            inbox = wire.peer._inbox[wire.number]
            while inbox:
                item = inbox.popleft()
                if isinstance(item, Message):
                    assert item.tag == self.last_tags.get(wire, 0) + 1, f"wrong tag: {item}"
                    self.last_tags[wire] = item.tag
                if isinstance(item, Message) and isinstance(item.method, Basic.Deliver):
                    self.view.deliveries.append((channel, Shown.of_delivery(item)))
                elif isinstance(item, Basic.Cancel):
                    self.view.cancels.append(item.consumer_tag)
                elif isinstance(item, Basic.Ack | Basic.Nack):
                    known = self.confirms.setdefault(channel, [])
                    count = item.delivery_tag - len(known)
                    assert count == 1 or (count > 1 and item.multiple), f"{show(item)} out of order"
                    known += [isinstance(item, Basic.Ack)] * count
                else:
                    self.answers.setdefault(channel, []).append(item)
