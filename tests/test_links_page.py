"""The commands in docs/LINKS.md connect two sites, and messages flow as the page says."""

import shlex
from contextlib import ExitStack

import pika
import pytest

from amqbroker.testing import broker
from tests.support.admin.ctl import invoke
from tests.support.documents import ROOT, blocks
from tests.support.polling import wait_until

pytestmark = pytest.mark.long


USERS, SHOVEL, FEDERATION, HOMES, OPERATIONS, REMOVAL = blocks(ROOT / "docs" / "LINKS.md", "sh")


def run(script, sites):
    """Run a script from the page. Each command runs on the sites named in the comment above it."""
    for name, site in sites.items():
        script = script.replace(f"{name}.example.com", f"{site.host}:{site.port}")
    assert "example.com" not in script
    for section in f"\n{script}".split("\n# ")[1:]:
        names, *commands = section.split("\namqbroker ctl ")
        for name in names.split(" and "):
            for command in commands:
                result = invoke(sites[name], *shlex.split(command))
                assert result.exit_code == 0, (command, result.output)


def await_bodies(site, queue, bodies):
    wait_until(lambda: site.queues().get(queue) == len(bodies), f"{queue} has {bodies}")
    assert [message.body for message in site.messages(queue)] == bodies


def await_links(site, command, count):
    wait_until(lambda: invoke(site, command).stdout.count("running") == count, "links run")


@pytest.fixture
def sites():
    with broker() as east, broker() as west:
        yield {"east": east, "west": west}


@pytest.fixture
def channels(sites):
    with ExitStack() as stack:
        parameters = [pika.URLParameters(site.url) for site in sites.values()]
        yield [stack.enter_context(pika.BlockingConnection(each)).channel() for each in parameters]


def test_the_shovel_example_forwards_messages(sites, channels):
    run(USERS + SHOVEL, sites)
    await_links(sites["east"], "shovel_status", 1)
    channels[0].basic_publish("", "orders", b"order 17")
    await_bodies(sites["west"], "orders", [b"order 17"])
    assert channels[1].basic_get("orders")[1].headers is None
    run(OPERATIONS + REMOVAL, sites)
    assert invoke(sites["east"], "shovel_status", "--json").stdout == "[]\n"


def test_the_federation_and_partition_home_examples_forward_messages(sites, channels):
    east, west = channels
    west.exchange_declare("events", "topic", durable=True)
    west.queue_declare("audit", durable=True)
    west.queue_bind("audit", "events", "#")
    run(USERS + FEDERATION, sites)
    await_links(sites["west"], "federation_status", 1)
    east.basic_publish("events", "login", b"ann")
    await_bodies(sites["west"], "audit", [b"ann"])

    for channel in channels:
        channel.exchange_declare(
            "jobs", "x-consistent-hash", durable=True, arguments={"x-partitions": 2}
        )
    run(HOMES, sites)
    for channel in channels:
        for queue in ("jobs-0", "jobs-1"):
            channel.basic_publish("", queue, queue.encode())
    await_bodies(sites["east"], "jobs-0", [b"jobs-0"] * 2)
    await_bodies(sites["west"], "jobs-1", [b"jobs-1"] * 2)
