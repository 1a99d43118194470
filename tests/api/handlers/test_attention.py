"""`GET /api/attention` lists the queues that need an operator's attention."""

import pika
import pytest

from amqbroker import testing
from amqbroker.queues.diagnosis.failures import Failures
from tests.support.admin.api import Api
from tests.support.polling import wait_until


def test_unconsumed_queues_are_reported_only_to_permitted_users(api):
    api.put("queues/%2F/forgotten", {})
    with api.connect() as connection:
        connection.channel().basic_publish("", "forgotten", b"m")
    found = api.get("attention")
    (row,) = found["findings"]
    assert (row["kind"], row["name"], row["count"]) == ("unconsumed", "forgotten", 1)
    assert found["counts"]["unconsumed"] == 1
    (other,) = api.as_user("management").get("attention")["findings"]
    # The age and the growth change with every sample.
    changing = dict.fromkeys(["oldest_message_s", "growth", "detail"])
    assert other | changing == row | changing
    api.put("users/stranger", {"password": "stranger", "tags": "monitoring"})
    found = api.as_user("stranger").get("attention")
    assert found["findings"] == []
    assert found["unchecked"] == ["the virtual hosts in which you have no permissions"]
    assert api.get("attention")["unchecked"] == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("read", "expected"), [("^other$", ["", ""]), ("^q$", ["id:42", ""]), ("^amq", ["", "secret"])]
)
def test_the_parts_of_a_message_need_the_permission_to_read(read, expected):
    with testing.broker(
        management={"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    ) as broker:
        api, thread = Api(broker), broker._require_thread()
        api.put("users/ann", {"password": "ann", "tags": "monitoring"})
        api.put("permissions/%2F/ann", {"configure": "", "write": "", "read": read})
        with api.connect() as connection:
            channel = connection.channel()
            channel.queue_declare("q")
            channel.basic_publish("amq.direct", "secret", b"m")
            channel.basic_publish("", "q", b"m", pika.BasicProperties(headers={"id": "42"}))
            for _ in range(5):
                channel.basic_reject(channel.basic_get("q")[0].delivery_tag)
        thread.runner.node.broker.vhosts["/"].queues["q"].find(Failures).suspect.started_at -= 60
        found = {row["kind"]: row for row in api.as_user("ann").get("attention")["findings"]}
    assert [found[kind]["reason"] for kind in ("poison", "unroutable")] == expected


def test_an_alarm_is_a_finding():
    with testing.broker(
        management={"listeners": ["127.0.0.1:0"], "metrics_listeners": []},
        disk={"free_limit": 1 << 48},
    ) as broker:
        (row,) = wait_until(lambda: Api(broker).get("attention")["findings"], "the alarm is raised")
    assert (row["kind"], row["severity"]) == ("alarm", "critical")


def test_findings_are_ranked_by_severity_before_size(api):
    dead_letter = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    api.put("queues/%2F/full", {"arguments": {**dead_letter, "x-max-length": 0}})
    for name in ("dead", "paused"):
        api.put(f"queues/%2F/{name}", {})
    api.ask("PUT", "queues/%2F/paused/pause")
    with api.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in ("full", "full", "paused"):
            channel.basic_publish("", name, b"m")
    found = [row for row in api.get("attention")["findings"] if row["name"] in ("dead", "paused")]
    assert [(row["name"], row["severity"], row["paused"]) for row in found] == [
        ("paused", "warning", True),
        ("dead", "info", False),
    ]


@pytest.fixture
def own():
    """The API of a broker that no other test uses."""
    with testing.broker(management={"listeners": ["127.0.0.1:0"]}) as broker:
        yield Api(broker), broker


def test_a_tenant_sees_only_its_own_client_problems(own):
    api, broker = own
    api.put("vhosts/shop", {})
    for user in ("ann", "bob"):
        api.put(f"users/{user}", {"password": user, "tags": "management"})
    api.put("permissions/shop/ann", {"configure": "", "write": "", "read": ""})
    api.put("permissions/shop/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
    for vhost in ("/", "shop"):
        with api.connect(vhost) as connection:
            connection.channel().basic_publish("amq.direct", b"secret\xff", b"m", mandatory=True)
    with pytest.raises(pika.exceptions.AMQPError):
        pika.BlockingConnection(pika.URLParameters(broker.url.replace("guest", "bob")))

    def seen_by(user):
        return api.as_user(user).get("attention")["findings"]

    assert [row["kind"] for row in seen_by("guest")] == ["returned", "returned", "login_refused"]
    assert [(row["vhost"], row["reason"]) for row in seen_by("ann")] == [("shop", "")]
    (refusal,) = seen_by("bob")
    assert "set_permissions" in refusal["advice"]
    assert api.as_user("bob").ask("GET", "attention?vhost=shop&name=amq.direct")[0] == 401


def test_losses_rank_first_and_an_unlisted_queue_can_be_asked_for(own):
    api, _ = own
    with api.connect() as connection:
        channel = connection.channel()
        for number in range(11):
            channel.queue_declare(f"q{number}")
            for _ in range(number + 1):
                channel.basic_publish("", f"q{number}", b"m")
        channel.basic_publish("amq.fanout", "", b"m")
    loss, *idle = api.get("attention")["findings"]
    assert (loss["kind"], loss["user"]) == ("unroutable", "guest")
    assert "no bindings" in loss["advice"]
    assert "q0" not in [row["name"] for row in idle]
    assert api.get("attention?name=q0")["counts"] == {"unconsumed": 1}
    assert api.get("attention?name=amq.fanout")["counts"] == {"unroutable": 1}


@pytest.mark.long
def test_another_users_address_needs_the_monitoring_tag(own):
    api, broker = own
    for user, tag in (("ann", "management"), ("bob", "management"), ("eve", "monitoring")):
        api.put(f"users/{user}", {"password": user, "tags": tag})
        api.put(f"permissions/%2F/{user}", dict.fromkeys(("configure", "write", "read"), ".*"))
    with pika.BlockingConnection(pika.URLParameters(broker.url.replace("guest", "ann"))) as ann:
        ann.channel().basic_publish("", "typo", b"m")
        for _ in range(100):
            ann.channel()
        for user, sees in (("ann", True), ("bob", False), ("eve", True)):
            findings = api.as_user(user).get("attention?notes=true")["findings"]
            assert ["127.0.0.1" in str(each) for each in findings] == [sees, sees]
