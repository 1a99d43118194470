"""Loading and validation of the `cluster` section."""

import json

import pytest

from amqbroker.config import ConfigError, load
from amqbroker.config.changes import changed_settings, reloaded_config
from amqbroker.config.clusters import advertised_address
from amqbroker.config.display import redacted_settings

SECRET = "a secret of many words"
GOOD = {
    "name": "east",
    "node": "a",
    "secret": SECRET,
    "zookeeper": {"hosts": ["10.0.0.9"]},
}


def test_cluster_settings_load_from_a_file_and_the_environment() -> None:
    cluster = load(
        "cluster: {name: east, node: rabbit@a, zookeeper: {tls: {ca_certificates: ca.pem}}}",
        environ={
            "AMQBROKER_CLUSTER_SECRET": SECRET,
            "AMQBROKER_CLUSTER_ZOOKEEPER_HOSTS": "10.0.0.9, [::1]:1",
        },
    ).cluster
    assert (cluster.name, cluster.node, cluster.secret) == ("east", "rabbit@a", SECRET)
    assert [str(host) for host in cluster.zookeeper.hosts] == ["10.0.0.9:2181", "[::1]:1"]
    assert cluster.zookeeper.tls.ca_certificates == "ca.pem"
    assert str(cluster.bind) == "127.0.0.1:25672"


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        (
            {"name": "a/b"},
            "cluster.name: expected only letters, digits and -_. characters, got 'a/b'",
        ),
        ({"node": ""}, "cluster.node: each node requires a unique name"),
        (
            {"node": "a b"},
            "cluster.node: expected only letters, digits and -_.@ characters, got 'a b'",
        ),
        (
            {"secret": ""},
            "cluster.secret: a shared secret is required unless cluster.tls has a certificate",
        ),
        ({"secret": "short"}, "cluster.secret: must be at least 16 characters long"),
        (
            {"bind": {"address": "a"}},
            "cluster.bind: expected host:port (such as 127.0.0.1:25672, 0.0.0.0:25672 or "
            "[::1]:25672), got a mapping",
        ),
        (
            {"bind": "127.0.0.1:5672"},
            "cluster.bind: '127.0.0.1:5672' overlaps with the client listener '127.0.0.1:5672'",
        ),
        (
            {"bind": "0.0.0.0"},
            "cluster.address: other nodes cannot connect to 0.0.0.0: use this machine's address",
        ),
        (
            {"address": "a:b"},
            "cluster.address: expected host:port (such as 10.0.0.1:25672), got 'a:b'",
        ),
        (
            {"tls": {"certificate": "a.pem"}},
            "cluster.tls.ca_certificates: a PEM file of trusted CA certificates is required",
        ),
        (
            {"zookeeper": {}},
            "cluster.zookeeper.hosts: at least one ZooKeeper server is required",
        ),
        (
            {"zookeeper": {"hosts": ["a"], "user": "u"}},
            "cluster.zookeeper.password: user and password must be set together",
        ),
        (
            {"zookeeper": {"hosts": ["a"], "user": "u:v", "password": "p"}},
            "cluster.zookeeper.user: ZooKeeper user names cannot contain a colon",
        ),
    ],
)
def test_cluster_errors_name_the_line_and_key(changes: dict[str, object], problem: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load("log:\n  level: info\ncluster: " + json.dumps(GOOD | changes), "f.yaml")
    assert [str(each) for each in caught.value.problems] == [f"f.yaml:3: {problem}"]


def test_cluster_settings_are_optional_without_a_cluster_name() -> None:
    assert load(options={"cluster": {"node": "a"}}).cluster.node == "a"


@pytest.mark.parametrize(
    ("settings", "address"),
    [
        ({"bind": "10.0.0.1:0"}, "10.0.0.1:4000"),
        ({"bind": "0.0.0.0", "address": "a"}, "a:4000"),
        ({"address": "a:5"}, "a:5"),
    ],
)
def test_the_advertised_address_defaults_to_the_bound_host_and_port(
    settings: dict[str, str], address: str
) -> None:
    assert advertised_address(load(options={"cluster": GOOD | settings}).cluster, 4000) == address


def test_cluster_secrets_are_redacted() -> None:
    zookeeper = {"hosts": ["a:1"], "user": "u", "password": SECRET}
    config = load(options={"cluster": GOOD | {"zookeeper": zookeeper}})
    text = json.dumps(redacted_settings(config))
    assert SECRET not in text
    assert '"hosts": ["a:1"]' in text
    assert '"bind": "127.0.0.1:25672"' in text


def test_changing_the_node_name_needs_a_restart_but_the_zookeeper_hosts_do_not() -> None:
    before = load(options={"cluster": GOOD})
    after = load(options={"cluster": GOOD | {"node": "b", "zookeeper": {"hosts": ["b"]}}})
    assert changed_settings(before, after) == ["cluster.node", "cluster.zookeeper.hosts"]
    assert changed_settings(reloaded_config(before, after), after) == ["cluster.node"]


@pytest.mark.parametrize("key", ["secret", "previous_secret"])
def test_the_published_example_secret_works_only_on_loopback(key) -> None:
    cluster = GOOD | {key: "change me: whoever knows this is a node"}
    for bind in ("127.0.0.1:25672", "[::1]:25672"):
        load(json.dumps({"cluster": cluster | {"bind": bind}}), environ={})
    for bind in ("0.0.0.0:25672", "10.0.0.1:25672"):
        reachable = cluster | {"bind": bind, "address": "10.0.0.1"}
        with pytest.raises(ConfigError, match=f"cluster.{key}: this is the published example"):
            load(json.dumps({"cluster": reachable}), environ={})
