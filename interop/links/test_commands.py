"""`amqbroker bench` and `ctl import_messages`, with a broker of either product."""

import asyncio
import json

import pytest

from amqbroker.bench import run
from amqbroker.testing import broker
from amqbroker.transfer.relay.uris import parse_uri
from interop.links.sites import check
from tests.support.admin.ctl import invoke

DEAD_LETTERS = {"dead-letter-exchange": "amq.fanout", "dead-letter-routing-key": "real"}
AT_LEAST_ONCE = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}


def bench(site, queue_type, consumers):
    done = run.Run(parse_uri(site.uri), run.Load(1, 100, 100, queue_type, 1, consumers, 10), print)
    asyncio.run(done.run())
    assert (done.outcome.error, done.outcome.cleanup_error) == ("", "")


@pytest.mark.parametrize(
    ("queue_type", "policy", "operator_policy"),
    [
        ("classic", {"max-length": 1}, {}),
        ("classic", {"overflow": "reject-publish-dlx"}, {"max-length": 1}),
        ("classic", {}, {"message-ttl": 1}),
        ("quorum", {}, {"max-length": 1}),
        ("quorum", AT_LEAST_ONCE, {"message-ttl": 1}),
        ("stream", {}, {"max-length-bytes": 1}),
    ],
    ids=str,
)
def test_bench_adds_nothing_to_a_real_queue(
    local, monkeypatch, queue_type, policy, operator_policy
):
    monkeypatch.setattr(run, "PATIENCE_S", 0.5)
    local.queue("real", bound_to="amq.fanout")
    check(local.policy(DEAD_LETTERS | policy, "bench", "queues"))
    alternate = {"pattern": "", "definition": {"alternate-exchange": "amq.fanout"}}
    check(local.api("PUT", f"policies/{local.vhost}/x", alternate | {"apply-to": "exchanges"}))
    if operator_policy:
        limit = {"pattern": "bench", "definition": operator_policy, "apply-to": "queues"}
        check(local.api("PUT", f"operator-policies/{local.vhost}/o", limit))
    bench(local, queue_type, consumers=0)
    assert local.settles_at("real", 0)


@pytest.mark.parametrize("queue_type", ["classic", "quorum", "stream"])
def test_bench_takes_nothing_from_an_upstream(local, remote, queue_type):
    remote.queue("real")
    remote.publish("real")
    check(local.put("federation-upstream", "up", {"uri": remote.uri, "queue": "real"}))
    check(local.policy({"federation-upstream": "up"}, "bench", "queues"))
    bench(local, queue_type, consumers=1)
    assert remote.settles_at("real", 1)


def test_the_response_to_get_is_imported_unless_it_is_truncated(local, tmp_path):
    local.queue("dead")
    local.queue("work", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
    local.publish("dead", ["plain", bytes(range(256))])
    local.publish("dead", ["ü"], headers={})
    local.publish("work", ["failed"], headers={"raw": b"\xff", "table": {"a": [1]}}, timestamp=5)
    local.channel.basic_reject(local.channel.basic_get("work")[0].delivery_tag, requeue=False)
    assert local.settles_at("dead", 4)

    def load(**options):
        fields = {"count": 9, "ackmode": "ack_requeue_true", "encoding": "auto", **options}
        shown = check(local.api("POST", f"queues/{local.vhost}/dead/get", fields))
        return invoke(ours, "import_messages", "dead", stdin=json.dumps(shown))

    with broker(data_dir=str(tmp_path)) as ours:
        for name in ("dead", "work"):
            ours._query("declare_queue", "/", name=name)
        assert "message 1: the body is truncated" in load(truncate=4).stderr
        assert load().stdout == "4 messages imported\n"
        assert invoke(ours, "move_messages", "dead", "--back").stdout.startswith("1 message moved")
        bodies = [each.body for name in ("dead", "work") for each in ours.messages(name)]
        assert bodies == [b"plain", bytes(range(256)), "ü".encode(), b"failed"]
