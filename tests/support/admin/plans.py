"""A broker or a cluster with shortcuts for the tests of plans."""

import json
from contextlib import closing, contextmanager, suppress
from copy import deepcopy
from functools import partial

import pika
from click.testing import CliRunner

from amqbroker import cli
from tests.operator.plans import document_of
from tests.operator.world import EVERYTHING, World


class Site(World):
    """Commands default to the virtual host `/`."""

    def __init__(self, is_cluster):
        super().__init__(is_cluster)
        self.do = partial(self.run, vhost="/")

    def channel(self, user="guest", node=0):
        host, port = self._threads[node].wait().addresses[0]
        login = pika.PlainCredentials(user, user)
        connection = pika.BlockingConnection(pika.ConnectionParameters(host, port, "/", login))
        self._stack.callback(_close, connection)
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def fill(self, name, bodies, node=0, **arguments):
        """Declare a queue, and publish some bodies, or that many."""
        channel = self.channel(node=node)
        table = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
        channel.queue_declare(name, durable=True, arguments=table)
        for body in [b"m"] * bodies if isinstance(bodies, int) else bodies:
            channel.basic_publish("", name, body, pika.BasicProperties(delivery_mode=2))
        return channel

    def add_user(self, name, tags, **patterns):
        self.run("add_user", name=name, password=name, tags=tags)
        self.do("set_permissions", name=name, **EVERYTHING | patterns)

    def counts(self):
        return {
            x["name"]: x["messages"] for x in self.do("list_queues", columns=["name", "messages"])
        }

    def plan(self, command, **arguments):
        return document_of(self.run("plan", steps=[[command, arguments]]))

    def apply(self, definitions, vhost="/", **options):
        rows = self.run(
            "apply_definitions", definitions=deepcopy(definitions), vhost=vhost, **options
        )
        return document_of(rows)

    def ctl(self, *words, stdin="", code=0):
        words = [each if isinstance(each, str) else json.dumps(each) for each in words]
        given = ["ctl", "--data-dir", self.entry.config.data_dir, *words]
        result = CliRunner().invoke(cli.main, given, input=stdin)
        assert result.exit_code == code, (result.output, result.exception)
        return result


def _close(connection):
    with suppress(pika.exceptions.AMQPError):
        connection.close()


@contextmanager
def site_of(is_cluster=False):
    with closing(Site(is_cluster)) as site:
        yield site


def summary(plan):
    """Return a plan's changes as words, such as `+queues:orders`."""
    signs = {"create": "+", "change": "~", "delete": "-"}
    return sorted(f"{signs[x['action']]}{x['section']}:{x['name']}" for x in plan["changes"])


def losses(plan):
    return {each["name"]: (each["dropped"], each["dead_lettered"]) for each in plan["losses"]}


def spared(plan):
    return {each["name"]: each["reason"] for each in plan["spared"]}


def queue(name, **arguments):
    table = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
    return {"name": name, "arguments": table}


def binding(source, destination, key="", kind="queue"):
    named = {"source": source, "destination": destination}
    return named | {"destination_type": kind, "routing_key": key}
