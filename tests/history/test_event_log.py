"""The event log names who did what, and neither temporary queues nor floods displace its events."""

import logging

import pika
import pytest

from amqbroker.core.events.audit import Actor, queue_event
from amqbroker.history.event_log import IMPORTANT_BURST
from amqbroker.testing import broker
from tests.support.admin.api import Api
from tests.support.admin.ctl import invoke
from tests.support.history import MANAGEMENT, actions, events, flush, service_of, threads_of
from tests.support.polling import wait_until


@pytest.fixture
def running():
    with broker(management=MANAGEMENT) as found:
        yield found


def fill(channel, name, **arguments):
    channel.queue_declare(name, durable=True, arguments=arguments)
    channel.basic_publish("", name, b"x")
    channel.queue_declare(name, passive=True)


def test_every_way_to_discard_a_queues_messages_is_recorded_and_logged(
    running, caplog, monkeypatch
):
    monkeypatch.setattr(logging.getLogger("amqbroker"), "propagate", True)
    caplog.set_level(logging.INFO, "amqbroker")
    api = Api(running)

    def expire(name):
        api.put("policies/%2F/expire", {"pattern": name, "definition": {"expires": 1}})
        wait_until(lambda: name not in running.queues(), "the queue has expired")

    with api.connect() as connection:
        channel = connection.channel()
        ways = {
            ("delete_queue", "amqp"): channel.queue_delete,
            ("purge_queue", "amqp"): channel.queue_purge,
            ("delete_queue", "ctl"): lambda name: invoke(running, "delete_queue", name),
            ("purge_queue", "ctl"): lambda name: invoke(running, "purge_queue", name),
            ("delete_queue", "http"): lambda name: api.ask("DELETE", f"queues/%2F/{name}"),
            ("purge_queue", "ui"): lambda name: api.ask(
                "DELETE", f"queues/%2F/{name}/contents", X_Requested_With="page"
            ),
            ("delete_queue", "broker"): expire,
        }
        for (action, via), discard in ways.items():
            name = f"{action}-by-{via}"
            fill(channel, name)
            discard(name)
            (event,) = events(running, queue=name, action=action)
            assert (event["via"], event["details"]["messages"]) == (via, 1)
            assert bool(event["user"]) == bool(event["address"]) == (via != "broker")
            assert name in caplog.text


def test_temporary_queues_and_repeated_declarations_are_not_recorded(running):
    with Api(running).connect() as connection:
        channel = connection.channel()
        for _ in range(3):
            channel.queue_declare("kept", durable=True)
            channel.queue_bind("kept", "amq.topic", "key")
            channel.queue_delete(channel.queue_declare("").method.queue)
            channel.queue_declare("reply", exclusive=True)
            channel.queue_bind("reply", "amq.topic", "key")
            channel.queue_purge("reply")
            channel.queue_declare("events", durable=True, auto_delete=True)
            channel.basic_cancel(channel.basic_consume("events", print))
            channel.queue_declare("result", durable=True, arguments={"x-expires": 1})
    wait_until(lambda: "result" not in running.queues(), "the queue has expired")
    assert actions(running) == ["node_started", "declare_queue", "bind"]


def test_alarms_stops_and_crashes_are_recorded_across_restarts(running):
    running.block()
    running.unblock()
    running.restart()
    flush(running)
    running.kill()
    running.restart()
    assert actions(running) == [
        *("node_started", "alarm_set", "alarm_cleared", "node_stopped"),
        *("node_started", "node_started"),
    ]
    starts = events(running, action="node_started")
    assert ["after_crash" in event["details"] for event in starts] == [True, False, False]


@pytest.mark.long
def test_a_flood_evicts_no_important_event_and_stays_within_the_budget(tmp_path):
    budget = 256 * 1024
    with broker(data_dir=tmp_path, history={"event_bytes_max": budget}) as running:
        with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
            fill(connection.channel(), "precious")
            connection.channel().queue_delete("precious")
        (thread,) = threads_of(running)
        log = service_of(thread).events

        def flood(number):
            # Let the allowance for routine events fill up again.
            log._routine_allowance.tokens = 1000
            for each in range(1100):
                name = f"{hash((number, each)):x}"
                log.add(queue_event("delete_queue", Actor("http", "robot"), "/", name, {}, False))

        for number in range(15):
            thread.call(lambda number=number: flood(number))
            flush(running)
        assert actions(running, queue="precious") == ["delete_queue"]
        assert len(events(running, user="robot", routine=False)) == IMPORTANT_BURST
        assert len(events(running, action="events_dropped")) == 1
    assert sum(file.stat().st_size for file in (tmp_path / "history").iterdir()) <= budget
