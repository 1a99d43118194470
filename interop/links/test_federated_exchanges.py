"""Federated exchanges: upstream objects, bindings, hops and loops."""

from urllib.parse import quote

import pytest
from pika.data import LongLong

from interop.links.parameters import federate
from interop.links.sites import check, numbers, until


def subscribe(*sites):
    """Declare the exchange `x` in each site, and bind the queue `q` to it with the key `k`."""
    for site in sites:
        site.exchange()
        site.queue("q", bound_to="x", key="k")


def upstream_queue(site):
    """Return the name of the upstream queue that buffers messages for the site's exchange `x`."""
    return f"federation: x -> {site.cluster}:{site.vhost}:x"


def test_exchange_receives_messages_with_their_origin(local, remote):
    subscribe(local)
    federate(local, remote)
    remote.publish("k", exchange="x", headers={"n": 1})
    [(method, properties, _)] = local.take("q")
    assert (method.exchange, method.routing_key) == ("x", "k")
    hop = {"uri": remote.public_uri, "exchange": "x", "redelivered": False}
    hop |= {"cluster-name": remote.cluster, "vhost": remote.vhost}
    headers = properties.headers
    assert headers == {"n": 1, "x-received-from": [hop]}


def test_exchange_link_status_has_rabbitmqs_fields_and_no_password(local, remote):
    subscribe(local)
    link = federate(local, remote)
    expected = {"type": "exchange", "exchange": "x", "upstream_exchange": "x", "upstream": "up"}
    expected |= {"vhost": local.vhost, "status": "running", "uri": remote.public_uri}
    assert expected.items() <= link.items()
    assert {"node", "id", "local_connection", "timestamp"} <= link.keys()
    assert local.get(f"federation-links/{local.vhost}/state/down") == []
    path = f"federation-links/vhost/{local.vhost}/{link['id']}/{quote(link['node'])}/restart"
    assert local.api("DELETE", path).status == 204
    until(lambda: local.links("running"))


def test_exchange_link_declares_rabbitmqs_objects_upstream(local, remote):
    subscribe(local)
    federate(local, remote, expires=600_000, message_ttl=60_000, max_hops=2)
    assert remote.get(f"exchanges/{remote.vhost}/x")["type"] == "topic"
    queue = remote.get(f"queues/{remote.vhost}/{quote(upstream_queue(local))}")
    expected = {"x-expires": 600_000, "x-message-ttl": 60_000, "x-internal-purpose": "federation"}
    assert queue["durable"]
    assert expected.items() <= queue["arguments"].items()
    [binding] = remote.bindings()
    assert binding["destination"] == f"{upstream_queue(local)} B"
    hop = {"cluster-name": local.cluster, "vhost": local.vhost, "exchange": f"{local.vhost}:x B"}
    assert binding["arguments"] == {"x-bound-from": [{**hop, "hops": 2}]}
    inner = remote.get(f"exchanges/{remote.vhost}/{quote(binding['destination'])}")
    assert inner["type"] == "x-federation-upstream"
    assert (inner["durable"], inner["internal"], inner["auto_delete"]) == (True, True, True)
    expected = {
        "x-max-hops": 2,
        "x-downstream-name": local.cluster,
        "x-downstream-vhost": local.vhost,
    }
    assert inner["arguments"] == {**expected, "x-internal-purpose": "federation"}


def test_an_upstream_binding_exists_while_any_local_queue_has_it(local, remote):
    local.exchange()
    federate(local, remote)
    for name in ("a", "b"):
        local.queue(name, bound_to="x", key="k")
    local.channel.queue_bind("a", "x", "only.a")
    until(lambda: remote.federated_keys() == ["k", "only.a"])
    local.channel.queue_delete("a")
    until(lambda: remote.federated_keys() == ["k"])
    local.channel.queue_unbind("b", "x", "k")
    until(lambda: remote.federated_keys() == [])


def test_binding_of_a_headers_exchange_keeps_its_arguments(local, remote):
    local.exchange(exchange_type="headers")
    local.queue("q")
    local.channel.queue_bind("q", "x", "", {"x-match": "all", "colour": "red"})
    federate(local, remote)
    remote.publish("", ["blue"], "x", headers={"colour": "blue"})
    remote.publish("", ["red"], "x", headers={"colour": "red"})
    assert local.bodies("q", 1) == ["red"]


def test_messages_wait_and_bindings_catch_up_while_the_link_is_down(local, remote, proxy):
    subscribe(local)
    local.channel.queue_bind("q", "x", "old")
    federate(local, remote, uri=proxy.uri)
    proxy.cut(accept_again=False)
    until(lambda: not local.links("running"))
    remote.publish("k", numbers(3), "x")
    local.channel.queue_unbind("q", "x", "old")
    local.channel.queue_bind("q", "x", "new")
    proxy.is_accepting = True
    assert local.bodies("q", 3) == numbers(3)
    until(lambda: remote.federated_keys() == ["k", "new"])


def test_two_exchanges_that_federate_each_other_do_not_loop(local, middle):
    subscribe(local, middle)
    federate(local, middle, max_hops=5)
    federate(middle, local, name="back", max_hops=5)
    local.publish("k", ["a"], "x")
    middle.publish("k", ["b"], "x")
    for site in (local, middle):
        assert sorted(site.bodies("q", 2)) == ["a", "b"]
        assert site.settles_at("q", 0)


def test_message_makes_one_hop_by_default(local, middle, remote):
    subscribe(local, middle)
    federate(middle, remote)
    federate(local, middle, name="middle")
    remote.publish("k", exchange="x")
    middle.take("q")
    assert local.settles_at("q", 0)


def test_bindings_and_messages_make_two_hops_if_allowed(local, middle, remote):
    subscribe(local)
    middle.exchange()
    federate(middle, remote)
    federate(local, middle, name="middle", max_hops=2)
    [binding] = until(remote.bindings)
    assert [hop["hops"] for hop in binding["arguments"]["x-bound-from"]] == [1, 2]
    remote.publish("k", exchange="x")
    hops = local.take("q")[0][1].headers["x-received-from"]
    assert [hop["vhost"] for hop in hops] == [middle.vhost, remote.vhost]


def test_upstream_exchange_drops_looping_messages_and_those_past_the_hop_limit(remote):
    arguments = {"x-downstream-name": "east", "x-downstream-vhost": "v"}
    # RabbitMQ requires a 64-bit integer.
    arguments["x-max-hops"] = LongLong(2)
    remote.exchange(exchange_type="x-federation-upstream", arguments=arguments)
    remote.queue("q", bound_to="x")
    east, west = {"cluster-name": "east", "vhost": "v"}, {"cluster-name": "west", "vhost": "v"}
    for body, hops in (("seen", [east]), ("distant", [west, west]), ("new", [west])):
        remote.publish("", [body], "x", headers={"x-received-from": hops})
    remote.publish("", ["plain"], "x")
    assert remote.bodies("q", 2) == ["new", "plain"]


@pytest.mark.parametrize("is_trusted", [False, True])
def test_user_id_is_forwarded_only_over_a_trusted_link(local, remote, is_trusted):
    subscribe(local)
    federate(local, remote, trust_user_id=is_trusted)
    remote.publish("k", exchange="x", user_id=remote.address.user)
    assert local.take("q")[0][1].user_id == (remote.address.user if is_trusted else None)


@pytest.mark.parametrize(("mode", "is_kept"), [("default", False), ("never", True)])
def test_the_cleanup_mode_decides_whether_the_upstream_queue_is_deleted(
    local, remote, mode, is_kept
):
    subscribe(local)
    federate(local, remote, resource_cleanup_mode=mode)
    local.api("DELETE", f"policies/{local.vhost}/p")
    until(lambda: not local.links())
    until(lambda: (remote.inspect(upstream_queue(local)) is not None) == is_kept)


@pytest.mark.amqbroker_only
def test_changed_policy_keeps_the_upstream_backlog(local, remote):
    """RabbitMQ deletes the upstream queue, with its messages."""
    subscribe(local)
    federate(local, remote)
    # A consumer with a higher priority than the link holds the backlog.
    holder, held = remote.connection.channel(), []
    holder.basic_consume(
        upstream_queue(local), lambda *each: held.append(each), arguments={"x-priority": 9}
    )
    remote.publish("k", numbers(3), "x")
    # pika would reject undispatched deliveries one by one before it cancels the consumer. Those
    # that the holder then gets again would be overtaken by the others.
    until(lambda: remote.connection.process_data_events() or len(held) == 3)
    check(local.policy({"federation-upstream": "up", "alternate-exchange": "amq.fanout"}))
    assert local.settles_at("q", 0)
    holder.close()
    assert local.bodies("q", 3) == numbers(3)
