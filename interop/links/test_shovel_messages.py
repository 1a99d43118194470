"""How a shovel forwards messages: order, properties, addresses and headers."""

import time

import pytest

from interop.links.parameters import pull, push
from interop.links.sites import ALL_PERMISSIONS, check, numbers, until


@pytest.mark.parametrize("mode", ["on-confirm", "on-publish", "no-ack"])
def test_a_shovel_pushes_messages_in_order(local, remote, mode):
    push(local, remote, ack_mode=mode)
    local.publish("in", numbers(50))
    assert remote.bodies("out", 50) == numbers(50)


def test_a_shovel_pulls_existing_empty_and_large_messages(local, remote):
    bodies = ["", "x" * 300_000, "last"]
    remote.queue("in")
    remote.publish("in", bodies)
    pull(local, remote)
    assert local.bodies("out", 3) == bodies


def test_a_shovel_keeps_properties_but_replaces_the_exchange_and_key(local, remote):
    sent = {"content_type": "a/b", "delivery_mode": 2, "priority": 3, "correlation_id": "c"}
    sent |= {"reply_to": "r", "expiration": "60000", "message_id": "i", "timestamp": 7}
    sent |= {"type": "t", "app_id": "a", "headers": {"n": 1, "t": {"l": [True, "s"]}}}
    local.queue("in", bound_to="amq.topic", key="k")
    push(local, remote)
    local.publish("k", exchange="amq.topic", **sent)
    [(method, properties, _)] = remote.take("out")
    assert (method.exchange, method.routing_key) == ("", "out")
    assert {name: getattr(properties, name) for name in sent} == sent


@pytest.mark.parametrize(
    ("keys", "address"),
    [
        ({}, ("amq.topic", "k")),
        ({"dest_exchange": "amq.direct"}, ("amq.direct", "k")),
        ({"dest_exchange": "amq.direct", "dest_exchange_key": "new"}, ("amq.direct", "new")),
    ],
    ids=["neither", "exchange", "both"],
)
def test_a_shovel_replaces_only_the_configured_exchange_or_key(local, remote, keys, address):
    local.queue("in", bound_to="amq.topic", key="k")
    remote.queue("out", bound_to=address[0], key=address[1])
    push(local, remote, dest_queue=None, **keys)
    local.publish("k", exchange="amq.topic")
    [(method, _, _)] = remote.take("out")
    assert (method.exchange, method.routing_key) == address


def test_exchange_source_binds_a_queue(local, remote, pair):
    status = pull(local, remote, src_queue=None, src_exchange="amq.topic", src_exchange_key="a.*")
    assert (status["src_exchange"], status["src_exchange_key"]) == ("amq.topic", "a.*")
    remote.publish("b.1", ["no"], "amq.topic")
    remote.publish("a.1", ["yes"], "amq.topic")
    assert local.bodies("out", 1) == ["yes"]
    [queue] = remote.get(f"queues/{remote.vhost}")
    assert queue["exclusive"] == pair.startswith("rabbitmq")


@pytest.mark.amqbroker_only
def test_the_queue_of_an_exchange_source_lasts_as_long_as_the_shovel(local, remote):
    source = {"src_queue": None, "src_exchange": "amq.topic"}
    pull(local, remote, **source, src_exchange_key="old")
    resource = f"parameters/shovel/{local.vhost}/s"
    check(local.api("PUT", f"{resource}/pause"))
    local.shovel_in_state("paused")
    remote.publish("old", ["waiting"], "amq.topic")
    value = local.get(resource)["value"] | {"src-exchange-key": "new"}
    local.put("shovel", "s", value)
    check(local.api("PUT", f"{resource}/resume"))
    local.shovel_in_state("running")
    remote.publish("old", ["stale"], "amq.topic")
    remote.publish("new", ["fresh"], "amq.topic")
    assert local.bodies("out", 2) == ["waiting", "fresh"]
    [queue] = remote.get(f"queues/{remote.vhost}")
    assert queue["arguments"]["x-expires"] > 0
    check(local.api("DELETE", resource))
    until(lambda: not remote.get(f"queues/{remote.vhost}"))


@pytest.mark.amqbroker_only
@pytest.mark.parametrize("restricted", ["configure", "write", "read", "configure write read"])
def test_an_exchange_source_needs_only_generated_names(local, remote, restricted):
    permissions = ALL_PERMISSIONS | {
        each: r"^amq\.gen.*" + (r"|^amq\.topic$" if each == "read" else "")
        for each in restricted.split()
    }
    remote.user("", permissions)
    uri = remote.uri.replace(remote.login, f"{remote.vhost}-0:s3cret")
    pull(local, remote, src_uri=uri, src_queue=None, src_exchange="amq.topic", src_exchange_key="k")
    resource = f"parameters/shovel/{local.vhost}/s"
    check(local.api("PUT", f"{resource}/pause"))
    local.shovel_in_state("paused")
    remote.publish("k", ["m"], "amq.topic")
    check(local.api("PUT", f"{resource}/resume"))
    assert local.bodies("out", 1) == ["m"]
    until(lambda: len(remote.get(f"queues/{remote.vhost}")) == 1)
    [queue] = remote.get(f"queues/{remote.vhost}")
    assert (queue["name"][:7], queue["durable"], queue["exclusive"]) == ("amq.gen", True, False)
    assert queue["arguments"]["x-expires"] > 0
    # A queue that has expired is replaced.
    check(remote.api("DELETE", f"queues/{remote.vhost}/{queue['name']}"))
    until(lambda: remote.get(f"exchanges/{remote.vhost}/amq.topic/bindings/source"))
    remote.publish("k", ["n"], "amq.topic")
    assert local.bodies("out", 1) == ["n"]
    check(local.api("DELETE", resource))
    until(lambda: not remote.get(f"queues/{remote.vhost}"))


def test_a_shovel_prepends_its_entry_to_x_shovelled(local, remote):
    push(local, remote, dest_add_forward_headers=True, dest_add_timestamp_header=True)
    local.publish("in", headers={"x-shovelled": [{"shovel-name": "older"}]})
    headers = remote.take("out")[0][1].headers
    newest = {"shovelled-by": local.cluster, "shovel-type": "dynamic", "shovel-name": "s"}
    newest |= {
        "shovel-vhost": local.vhost,
        "src-uri": local.local_uri,
        "dest-uri": remote.public_uri,
    }
    newest |= {"src-queue": "in", "dest-queue": "out"}
    assert headers["x-shovelled"] == [newest, {"shovel-name": "older"}]
    assert abs(headers["x-shovelled-timestamp"] - time.time()) < 60


def test_a_shovel_overrides_properties_and_accepts_legacy_keys(local, remote):
    old = {"publish_properties": {"delivery_mode": 2, "app_id": "new"}, "add_forward_headers": True}
    push(local, remote, prefetch_count=5, delete_after="never", **old)
    local.publish("in", app_id="old", type="kept")
    [(_, properties, _)] = remote.take("out")
    assert (properties.delivery_mode, properties.app_id, properties.type) == (2, "new", "kept")
    assert "x-shovelled" in properties.headers
