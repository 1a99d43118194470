"""One run with dead-letter routes: its steps, and the comparison of the node with the model.

After each step, every queue's ready messages, their `x-death` records, its waiting dead letters and
its ledger must be those of the model.
"""

from pamqp.commands import Basic, Channel, Exchange, Queue

from tests.model import dead_letters as model
from tests.model.driver import Driver
from tests.model.rules import TICK_MS

NAMES = ("a", "b", "c", "d")
STRATEGIES = (model.AT_LEAST_ONCE, model.AT_LEAST_ONCE, model.AT_MOST_ONCE, None)
# No deadline falls on a tick.
TTLS_MS = (150, 250, 650)
RESTART_MS = 1000
PEEK_MAX = 10_000
# With more messages, fanouts would multiply them faster than the steps remove them.
MESSAGES_MAX = 12
CLIENT = "client"


class DeadLetterRun(Driver):
    """The node, the model of its queues and routes, and one client."""

    def __init__(self, random):
        # A dead letter takes one turn for each of its targets.
        super().__init__(random, fan_out_max=1)
        self.model = model.Broker()
        self.connect()

    def connect(self):
        self.wires = {CLIENT: self.node.memory_node.channel()}

    def ask(self, method, *kinds):
        """Send a method from the client, and return its reply."""
        return self.call(CLIENT, method, *kinds)

    def any_queue(self, is_suitable=lambda queue: True):
        """Return a random suitable queue, or None."""
        queues = list(filter(is_suitable, self.model.queues.values()))
        return self.random.choice(queues or [None])

    def follow(self):
        """Let the node become idle, and compare it with the model."""
        self.hear()
        assert not self.answers, f"unexpected replies: {self.answers}"
        shown = {name: self._ready(name) for name in self.model.queues}
        self.model.settle(shown)
        columns = ["name", "messages", "messages_dead_lettering"]
        rows = {row["name"]: row for row in self.node.ctl("list_queues", columns=columns)}
        assert rows.keys() == shown.keys(), f"the queues are {sorted(rows)}"
        for name, queue in self.model.queues.items():
            ready = [message.content for message in queue.ready()]
            assert shown[name] == ready, f"{name} has {shown[name]}, not {ready}"
            counts = [rows[name][column] for column in columns[1:]]
            expected = [len(queue.messages), len(queue.waiting())]
            assert counts == expected, f"{name} has {counts} messages and letters, not {expected}"
            self._check_ledger(queue)

    def _ready(self, name):
        rows = self.node.ctl("peek", name=name, count=PEEK_MAX)
        return [_content(row["payload"], row["properties"].get("headers")) for row in rows]

    def _check_ledger(self, queue):
        ledger = self.node.ctl("queue_ledger", name=queue.name)
        removed, expected = ledger.get("current", ledger)["removed"], +queue.removed
        assert removed == expected, f"{queue.name} has removed {removed}, not {dict(expected)}"


def _content(body, headers):
    deaths = (headers or {}).get("x-death", ())
    return model.Content(body, tuple((x["queue"], x["reason"], x["count"]) for x in deaths))


# Queues and routes.


def declare_all(run):
    """Declare the exchanges and the queues, with some bindings."""
    for name in model.EXCHANGES:
        _declare_exchange(run, name)
    for _ in NAMES:
        declare(run)
    for _ in range(3):
        change_binding(run)


def declare(run):
    """Declare a missing queue with random options."""
    choice = run.random.choice
    if not (name := run.pick(each for each in NAMES if each not in run.model.queues)):
        return
    options = {}
    if run.chance(0.85):
        options["dead-letter-exchange"] = choice(("", *model.EXCHANGES))
        options["dead-letter-routing-key"] = choice(NAMES)
    if run.chance(0.5):
        options["message-ttl"] = choice(TTLS_MS)
    if run.chance(0.5):
        options |= {"max-length": choice((0, 1, 1, 3)), "overflow": "reject-publish"}
    arguments = {f"x-{key}": value for key, value in options.items()}
    arguments["x-queue-type"] = choice(("classic", "quorum"))
    queue = model.Queue(name, options)
    _choose_strategy(run, queue)
    run.ask(Queue.Declare(queue=name, durable=True, arguments=arguments), Queue.DeclareOk)
    run.model.queues[name] = queue
    run.follow()


def _choose_strategy(run, queue):
    strategy = queue.options["dead-letter-strategy"] = run.random.choice(STRATEGIES)
    definition = {"dead-letter-strategy": strategy} if strategy else {"initial-cluster-size": 1}
    run.ctl("set_policy", name=queue.name, pattern=f"^{queue.name}$", definition=definition)


def change_strategy(run):
    """Replace a queue's dead-letter strategy through its policy."""
    if queue := run.any_queue():
        _choose_strategy(run, queue)
        run.follow()


def delete(run):
    """Delete a queue, sometimes only if it is empty."""
    if not (queue := run.any_queue()):
        return
    method = Queue.Delete(queue=queue.name, if_empty=run.chance(0.3))
    if method.if_empty and queue.messages:
        run.ask(method, Channel.Close)
        run.wires[CLIENT].peer.drop()
        run.connect()
    else:
        count, expected = run.ask(method, Queue.DeleteOk).message_count, run.model.delete(queue)
        assert count == expected, f"deleted {count} messages, not {expected}"
    run.follow()


def _declare_exchange(run, name):
    method = Exchange.Declare(exchange=name, exchange_type=model.EXCHANGES[name], durable=True)
    run.ask(method, Exchange.DeclareOk)
    run.model.bindings[name] = set()


def change_exchange(run):
    """Declare a missing exchange, or delete one."""
    name = run.random.choice(list(model.EXCHANGES))
    if name not in run.model.bindings:
        _declare_exchange(run, name)
    elif run.chance(0.4):
        run.ask(Exchange.Delete(exchange=name), Exchange.DeleteOk)
        del run.model.bindings[name]
    run.follow()


def change_binding(run):
    """Add or remove a binding."""
    queue, exchange = run.any_queue(), run.pick(run.model.bindings)
    if not queue or not exchange:
        return
    bindings = run.model.bindings[exchange]
    if bindings and run.chance(0.35):
        name, key = run.random.choice(sorted(bindings))
        run.ask(Queue.Unbind(queue=name, exchange=exchange, routing_key=key), Queue.UnbindOk)
        bindings.remove((name, key))
    else:
        key = run.random.choice(NAMES)
        run.ask(Queue.Bind(queue=queue.name, exchange=exchange, routing_key=key), Queue.BindOk)
        bindings.add((queue.name, key))
    run.follow()


# Messages.


def publish(run):
    """Publish persistent messages to a queue that has room for them."""
    count = sum(len(queue.messages) for queue in run.model.queues.values())
    if count < MESSAGES_MAX and (queue := run.any_queue(model.Queue.publish_room)):
        for _ in range(min(run.random.randint(1, 3), queue.publish_room())):
            body, properties = str(run.number()), Basic.Properties(delivery_mode=2)
            run.tell(f"publish {body} to {queue.name}")
            run.wires[CLIENT].publish(body.encode(), key=queue.name, properties=properties)
            run.model.append(queue, model.Content(body))
        run.follow()


def settle(run):
    """Get a queue's first message, and then reject or acknowledge it."""
    if not (queue := run.any_queue(model.Queue.ready)):
        return
    got, message = run.ask(Basic.Get(queue=queue.name), Basic.GetOk), queue.ready()[0]
    content = _content(got.body.decode(), got.headers)
    assert content == message.content, f"got {content}, not {message.content}"
    message.is_delivered = True
    run.follow()
    if run.chance(0.8):
        run.ask(Basic.Reject(got.tag, requeue=False))
        run.model.die(queue, message, "rejected")
    else:
        run.ask(Basic.Ack(got.tag))
        queue.remove(message, "acknowledged")
    run.follow()


def purge(run):
    """Purge a queue."""
    if queue := run.any_queue():
        count = run.ask(Queue.Purge(queue=queue.name), Queue.PurgeOk).message_count
        expected = run.model.purge(queue)
        assert count == expected, f"purged {count} messages, not {expected}"
        run.follow()


def move(run):
    """Move a queue's first message to another queue that has room."""
    source = run.any_queue(model.Queue.ready)
    if source and (
        target := run.any_queue(lambda each: each is not source and each.publish_room())
    ):
        run.ctl("move_messages", name=source.name, destination=target.name, count=1)
        run.model.move(source, source.ready()[0], target)
        run.follow()


# Time.


def wait(run):
    """Advance time, a tick at a time."""
    for _ in range(run.random.choice((1, 2, 3))):
        run.tell(f"{TICK_MS} ms pass")
        run.node.tick()
        run.model.now += TICK_MS
        run.follow()


def restart(run):
    """Stop the node cleanly, and start it again."""
    run.tell("the node stops")
    run.wires[CLIENT].peer.drop()
    run.node.run()
    run.node.restart(clean=True)
    run.connect()
    run.model.now += RESTART_MS
    run.model.restart()
    run.follow()


OPENING = [publish, publish]
# Relative frequencies of the steps after the opening.
WEIGHTS = {
    declare: 8,
    change_strategy: 2,
    delete: 4,
    change_exchange: 3,
    change_binding: 10,
    publish: 18,
    settle: 24,
    purge: 2,
    move: 6,
    wait: 12,
    restart: 3,
}
