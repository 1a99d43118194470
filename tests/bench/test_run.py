"""A run on a broker that does not take its messages, or whose policies match its queue."""

import asyncio
import json

import pika
import pytest

from amqbroker.bench import run
from amqbroker.bench.report import format_report, has_faults, make_report
from amqbroker.testing import broker
from amqbroker.transfer.relay.uris import parse_uri
from tests.support.admin.ctl import invoke
from tests.support.polling import wait_until


@pytest.fixture
def running(tmp_path):
    with broker(data_dir=str(tmp_path / "data")) as amqp:
        yield amqp


@pytest.mark.long
def test_a_blocked_run_ends_names_the_alarm_and_deletes_its_queue(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "PATIENCE_S", 0.5)
    with broker(data_dir=str(tmp_path)) as amqp:
        invoke(amqp, "set_disk_free_limit", "1000TB")
        wait_until(lambda: invoke(amqp, "check_alarms").exit_code, "the disk alarm")
        blocked = run.Run(parse_uri(amqp.url), run.Load(1, 100, 0, "classic", 1, 1, 10), print)
        asyncio.run(blocked.run())
        assert blocked.queue not in invoke(amqp, "list_queues").stdout
    report = make_report(blocked)
    assert (report["confirmed"], report["unconfirmed"], has_faults(report)) == (0, 10, True)
    assert "The broker blocked the publishers: low on disk." in format_report(report)


@pytest.mark.long
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
@pytest.mark.parametrize("limit", [{"max-length": 1}, {"message-ttl": 0}, {"expires": 1}], ids=str)
def test_no_policy_leads_messages_to_a_real_queue(running, monkeypatch, queue_type, limit):
    monkeypatch.setattr(run, "PATIENCE_S", 0.1)
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        connection.channel().queue_declare("real", durable=True)
        connection.channel().queue_bind("real", "amq.fanout")
    dead_letters = {"dead-letter-exchange": "amq.fanout", "dead-letter-routing-key": "real"}
    running.set_policy("queues", "bench", dead_letters, apply_to="queues")
    running.set_policy("exchanges", "", {"alternate-exchange": "amq.fanout"}, apply_to="exchanges")
    assert invoke(running, "set_operator_policy", "all", "bench", json.dumps(limit)).exit_code == 0
    load = run.Load(0.2, 100, 500, queue_type, 1, 0, 10)
    asyncio.run((done := run.Run(parse_uri(running.url), load, print)).run())
    assert done.outcome.publishing_s > 0
    assert running.queues() == {"real": 0}


@pytest.mark.long
@pytest.mark.parametrize("queue_type", ["classic", "quorum", "stream"])
def test_no_policy_federates_the_queue(running, tmp_path, queue_type):
    with broker(data_dir=str(tmp_path / "upstream")) as upstream:
        with pika.BlockingConnection(pika.URLParameters(upstream.url)) as connection:
            connection.channel().queue_declare("real", durable=True)
        invoke(upstream, "publish", "--confirm", "real", "an order")
        source = json.dumps({"uri": upstream.url, "queue": "real"})
        assert invoke(running, "set_parameter", "federation-upstream", "up", source).exit_code == 0
        running.set_policy("all", "bench", {"federation-upstream": "up"}, apply_to="queues")
        load = run.Load(0.5, 100, 20, queue_type, 1, 1, 10)
        asyncio.run((done := run.Run(parse_uri(running.url), load, print)).run())
        assert (upstream.queues(), has_faults(make_report(done))) == ({"real": 1}, False)
