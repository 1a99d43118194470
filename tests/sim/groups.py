"""Workers share a queue with message groups while nodes fail.

Each customer's messages must be processed in order, one at a time. The cluster cannot recall a
message from a worker on an isolated node, nor stop that node from briefly delivering more. The
check therefore covers only workers whose node has remained a member since the delivery.
"""

from pamqp.commands import Basic

from tests.sim.parts import Part
from tests.sim.transactions import Caller
from tests.support.peer import Message

QUEUE = "orders"
CUSTOMERS, ORDERS = "abcde", 40
ARGUMENTS = {"x-queue-type": "quorum", "x-group-header": "customer"}
WAITS = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 100}


class Worker(Caller):
    """A consumer that holds several messages at a time."""

    opening = (Basic.Qos(prefetch_count=4), Basic.Consume(queue=QUEUE, consumer_tag=QUEUE))

    def connect(self):
        super().connect()
        self.taken, self.membership = {}, None

    def step(self):
        """Process the frames since the last step, and record the node's current membership."""
        super().step()
        self.membership = None if self.peer is None else self.part.membership(self)

    def close(self):
        super().close()
        self.taken = {}

    def hear(self, item):
        if isinstance(item, Message):
            self.part.delivered(self, item)
        elif isinstance(item, Basic.Cancel):
            self.close()

    def act(self, channel):
        if not self.taken or self.random.random() > 0.2:
            return
        customer = self.random.choice(list(self.taken))
        message, _ = self.taken.pop(customer)
        if self.random.random() < 0.2:
            channel.reject(message.tag)
        else:
            self.part.done[customer].add(int(message.body[1:]))
            channel.ack(message.tag)


class Groups(Part):
    """A replicated queue with message groups, and its workers."""

    def __init__(self, run):
        super().__init__(run)
        self.done = {customer: set() for customer in CUSTOMERS}
        self.workers = []

    def declare(self, channel):
        arguments = {**ARGUMENTS, **self.random.choice(({}, WAITS))}
        channel.declare_queue(QUEUE, durable=True, arguments=arguments)
        channel.confirm()
        for number in range(ORDERS):
            for customer in CUSTOMERS:
                properties = Basic.Properties(delivery_mode=2, headers={"customer": customer})
                channel.publish(f"{customer}{number}".encode(), key=QUEUE, properties=properties)
        channel.expect_confirms(ORDERS * len(CUSTOMERS))

    def clients(self):
        self.workers = [Worker(self) for _ in range(4)]
        return self.workers

    def delivered(self, worker, message):
        customer, number = message.body[:1].decode(), int(message.body[1:])
        for other in self.workers if self.has_kept(worker, worker.membership) else ():
            if customer in other.taken:
                found, membership = other.taken[customer]
                is_out = self.has_kept(other, membership)
                assert not is_out, f"{message.body} is out, and so is {found.body}"
        missing = set(range(number)) - self.done[customer]
        assert not missing, f"{message.body} came before {sorted(missing)}"
        worker.taken[customer] = message, worker.membership

    def membership(self, worker):
        """Return the member number of a worker's node. A node that rejoins gets a new number."""
        register = self.cluster.register
        name = worker.peer.transport._broker.name
        member = None if register is None else register.members.get(name)
        return member and member.number

    def has_kept(self, worker, number):
        """Return whether a worker's node has been a member without interruption."""
        if worker.peer is None or worker.peer.transport.closed:
            return False
        return bool(number) and self.membership(worker) == number

    def check(self, channel):
        if any(part.loses for part in self.run.parts):
            # Unreplicated queues are lost with their node.
            return
        left = channel.get_bodies(QUEUE)
        for customer in CUSTOMERS:
            numbers = [int(body[1:]) for body in left if body.startswith(customer.encode())]
            assert numbers == sorted(numbers), f"{customer}: {numbers}"
            lost = set(range(ORDERS)) - self.done[customer] - set(numbers)
            assert not lost, f"{customer}: {sorted(lost)} are lost"
