"""Many links are derived, started and run over several turns, and their changes share scans."""

import pytest

from amqbroker.management.parameters import clear_parameter, import_parameter
from amqbroker.sessions.registry import registry_of
from amqbroker.transfer.relay.engine import TICK_S
from amqbroker.transfer.relay.intake import CHECK_INTERVAL_S
from amqbroker.transfer.relay.link import Link
from amqbroker.transfer.shovels import provider
from tests.support.budgets import LINKS_PER_TURN
from tests.support.node import MemoryNode

COUNT = 2 * LINKS_PER_TURN + 10


def add(node, number, *, paused=True):
    ends = {"src-queue": f"s{number}", "dest-queue": f"d{number}"}
    value = {"src-uri": "amqp://", "dest-uri": "amqp://", **ends}
    import_parameter(node.broker, "/", "shovel", f"l{number}", value, paused)


@pytest.fixture
def calls(monkeypatch):
    """The names of the provider's functions that have been called."""
    names = []

    def record(owner, name):
        function = getattr(owner, name)
        monkeypatch.setattr(owner, name, lambda *given: names.append(name) or function(*given))

    record(provider, "_parse")
    record(provider.ShovelProvider, "links")
    return names


def test_each_shovel_is_parsed_once_however_many_there_are(node: MemoryNode, calls):
    for number in range(1100):
        add(node, number)
    node.node.end_turn(node.now)
    assert calls.count("_parse") == LINKS_PER_TURN
    node.run()
    add(node, 1100)
    node.advance(1)
    assert calls.count("_parse") == len(node.node.relay.specs()) == 1101


def test_changes_beside_many_links_share_a_scan(node: MemoryNode, calls):
    for number in range(COUNT):
        add(node, number)
    node.run()
    calls.clear()
    for number in range(COUNT, COUNT + 20):
        add(node, number, paused=False)
        node.run()
    assert calls == []
    node.advance(0.1)
    assert {status.state for status in node.node.relay.statuses()} == {"running"}
    for number in range(COUNT, COUNT + 20):
        clear_parameter(node.broker, "/", "shovel", f"l{number}")
    node.advance(1)
    assert not node.node.relay.has_links()


def test_constant_changes_do_not_starve_a_scan(node: MemoryNode):
    for number in range(COUNT):
        add(node, number)
    add(node, COUNT, paused=False)
    for number in range(1, 5):
        node.node.end_turn(node.now)
        add(node, COUNT + number)
    assert node.node.relay.has_links()
    clear_parameter(node.broker, "/", "shovel", f"l{COUNT}")
    node.advance(1)


def test_a_deleted_link_stops_before_the_next_scan(node: MemoryNode, ch):
    for number in range(COUNT):
        add(node, number, paused=number > 0)
    node.run()
    assert node.queue("s0").consumers.all
    clear_parameter(node.broker, "/", "shovel", "l0")
    node.run()
    ch.publish(b"late", key="s0")
    node.advance(1)
    assert (ch.get_bodies("s0"), ch.get_bodies("d0")) == ([b"late"], [])


@pytest.mark.long
def test_a_turn_connects_and_ticks_a_limited_number_of_links(node: MemoryNode, monkeypatch):
    count = LINKS_PER_TURN + 10
    for number in range(count):
        add(node, number, paused=False)
    while not registry_of(node.broker).clients:
        node.node.end_turn(node.now)
    assert len(registry_of(node.broker).clients) == LINKS_PER_TURN
    node.advance(0.1)
    assert [status.state for status in node.node.relay.statuses()] == ["running"] * count
    ticked = []
    monkeypatch.setattr(Link, "tick", lambda link, _seconds: ticked.append(link))
    node.node.end_turn(node.now + TICK_S)
    assert len(ticked) == LINKS_PER_TURN
    node.run()
    assert len(set(ticked)) == len(ticked) == count
    node.node.relay.abort()
    node.node.relay.shut_down()


def test_an_idle_link_runs_only_to_check_its_source(node: MemoryNode, ch, monkeypatch):
    add(node, 0, paused=False)
    node.advance(1)
    steps, step = [], Link.step
    monkeypatch.setattr(Link, "step", lambda link: steps.append(link) or step(link))
    for number in range(int(CHECK_INTERVAL_S) - 2):
        ch.declare_queue(f"unrelated{number}")
        node.advance(1)
    assert steps == []
    for _ in range(3):
        node.advance(1)
    assert steps
    clear_parameter(node.broker, "/", "shovel", "l0")
    node.advance(1)
