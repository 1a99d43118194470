"""The histogram of event-loop pauses, and the log line that names the cause of a long one."""

import logging

import pytest

from amqbroker.server.loop.pauses import (
    BACKGROUND,
    CLIENT_INPUT,
    COMMAND,
    DISCONNECTS,
    LOG_INTERVAL_S,
    OTHER,
    PAUSE_BOUNDS_S,
    TICK_S,
    Pauses,
)


class Loop:
    """An event loop's clocks, which advance only when the test says so."""

    def __init__(self):
        self.now = self.cpu_s = 100.0
        self.cpu_reads = 0
        self.lines = []
        self.pauses = Pauses("number {}".format, lambda: self.now, self._read_cpu)

    def _read_cpu(self):
        self.cpu_reads += 1
        return self.cpu_s

    def work(self, seconds):
        self.now += seconds
        self.cpu_s += seconds

    def turn(self, *periods):
        for activity, seconds, *connection_id in periods:
            self.pauses.switch_to(activity, *connection_id)
            self.work(seconds)
        self.pauses.end_turn()

    def idle(self, seconds):
        self.pauses.tick()
        for _ in range(int(seconds / TICK_S)):
            self.now += TICK_S
            self.pauses.tick()

    def histogram(self):
        bounds = [*PAUSE_BOUNDS_S, "longer"]
        return {bound: n for bound, n in zip(bounds, self.pauses.counts, strict=True) if n}


@pytest.fixture
def loop(monkeypatch):
    loop = Loop()
    handler = logging.Handler()
    handler.emit = lambda record: loop.lines.append(record.getMessage())
    logger = logging.Logger("pauses")
    logger.addHandler(handler)
    monkeypatch.setattr(logging.getLogger("amqbroker"), "warning", logger.warning)
    return loop


def test_each_turn_is_one_pause_and_idle_time_is_none(loop):
    loop.turn((CLIENT_INPUT, 0.0001), (BACKGROUND, 0.0001))
    loop.idle(5)
    loop.turn((CLIENT_INPUT, 0.02), (BACKGROUND, 0.02))
    loop.idle(5)
    assert loop.histogram() == {0.001: 1, 0.05: 1}
    assert loop.pauses.seconds == pytest.approx(0.0402)
    assert loop.lines == []


def test_short_turns_rarely_read_the_cpu_clock(loop):
    for _ in range(1000):
        loop.turn((CLIENT_INPUT, 0.00005), (BACKGROUND, 0.00005))
    assert loop.cpu_reads <= 3


def test_a_long_turn_names_the_slowest_connection(loop):
    loop.turn((CLIENT_INPUT, 0.1, 7), (CLIENT_INPUT, 0.8, 8), (OTHER, 0), (BACKGROUND, 0.3))
    assert loop.lines == [
        "the broker did not respond for 1.2 s: it was running clients' commands, for 0.8 s those "
        "of connection number 8"
    ]


@pytest.mark.parametrize(
    ("activity", "cause"),
    [
        (BACKGROUND, "background work"),
        (DISCONNECTS, "closed connections"),
        (COMMAND, "the administrative command delete_vhost"),
    ],
)
def test_a_long_turn_is_counted_once_and_names_its_longest_activity(loop, activity, cause):
    loop.pauses.command_started("delete_vhost")
    loop.turn((CLIENT_INPUT, 0.1, 7), (activity, 20))
    loop.pauses.tick()
    assert loop.histogram() == {"longer": 1}
    assert cause in loop.lines[0]


def test_many_short_events_are_not_blamed_on_one_connection(loop):
    loop.turn(*[(CLIENT_INPUT, 0.0001, number) for number in range(20_000)])
    assert "many short events" in loop.lines[0]


def test_a_collection_is_not_blamed_on_the_activity_that_it_interrupts(loop):
    loop.pauses.switch_to(CLIENT_INPUT, 7)
    loop.pauses.on_collection("start", {})
    loop.work(2)
    loop.pauses.on_collection("stop", {})
    loop.pauses.end_turn()
    assert loop.lines == ["the broker did not respond for 2.0 s: it was collecting garbage"]


def test_a_suspended_process_is_noticed_without_any_turn(loop):
    loop.now += TICK_S + 3
    loop.pauses.tick()
    assert loop.histogram() == {5.0: 1}
    assert "for 3.0 s: it ran for only 0.0 s of that time" in loop.lines[0]


def test_a_pause_between_turns_is_noticed_if_input_precedes_the_tick(loop):
    loop.pauses.command_started("list_queues")
    loop.work(TICK_S + 2)
    loop.turn((CLIENT_INPUT, 0.0001))
    loop.pauses.tick()
    assert loop.histogram() == {0.001: 1, 2.5: 1}
    assert loop.lines[0].endswith("the last command was list_queues")


def test_log_lines_are_rate_limited(loop):
    for _ in range(4):
        loop.turn((BACKGROUND, 1))
    loop.idle(LOG_INTERVAL_S)
    loop.turn((BACKGROUND, 1))
    assert len(loop.lines) == 2
    assert loop.lines[1].endswith("since the last such line: 3)")


def test_only_busy_turns_are_reported_to_the_garbage_collector():
    loop, reported_at = Loop(), []
    loop.pauses.on_busy_turn = lambda: reported_at.append(loop.now)
    loop.turn((CLIENT_INPUT, 0.0005))
    loop.turn((CLIENT_INPUT, 0.005))
    assert reported_at == [loop.now]
