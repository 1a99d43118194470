"""Reloading the configuration on SIGHUP and by command."""

import json
import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from pamqp import commands as amqp

from amqbroker.config import environment_variables, load
from amqbroker.config.changes import SETTINGS_NEEDING_RESTART
from amqbroker.config.display import redacted_settings
from amqbroker.text.redaction import HIDDEN, SECRET_FIELDS
from tests.support.admin.control import ask, error_of, rows
from tests.support.auth.certificates import Authority, serial_of
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess, broker_process

Settings = dict[str, object]


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    """A certificate authority."""
    return Authority(tmp_path)


def write(file: Path, **settings: object) -> None:
    """Write a configuration file."""
    file.write_text(json.dumps({"listeners": ["127.0.0.1:0"]} | settings))


@contextmanager
def started(tmp_path: Path, **settings: object) -> Iterator[tuple[BrokerProcess, Path]]:
    """Start a broker process, and yield it with the path of its configuration file."""
    file = tmp_path / "amqbroker.yaml"
    write(file, **settings)
    with broker_process(tmp_path / "data", arguments=("--config", str(file))) as process:
        yield process, file


def reload(process: BrokerProcess) -> object:
    """Run `reload`, and return its result."""
    answer = ask(process, "reload")
    assert "result" in answer, answer
    return answer["result"]


def is_quiet(process: BrokerProcess) -> bool:
    """Return whether the log level is `warning`."""
    environment = ask(process, "environment")["result"]
    return environment["log"]["level"] == "warning"


def test_reloaded_limits_apply_to_new_connections(tmp_path: Path) -> None:
    with started(tmp_path, limits={"heartbeat_s": 7}) as (process, file):
        write(file, limits={"heartbeat_s": 9, "frame_max": 8192}, memory={"high_watermark": 0.5})
        assert reload(process) == {
            "changed": ["limits.frame_max", "limits.heartbeat_s", "memory.high_watermark"],
            "needs_restart": [],
        }
        process.expect_log("configuration reloaded: limits.frame_max, limits.heartbeat_s")
        peer = process.raw()
        peer.greet()
        peer.log_in("guest", "guest")
        tune = peer.expect(amqp.Connection.Tune)
        assert (tune.heartbeat, tune.frame_max) == (9, 8192)
        environment = ask(process, "environment")["result"]
        assert environment["limits"]["heartbeat_s"] == 9
        assert reload(process) == {"changed": [], "needs_restart": []}
        process.expect_log("configuration reloaded: nothing has changed")


def test_reload_adds_and_removes_users_and_virtual_hosts(tmp_path: Path) -> None:
    everything = {"configure": ".*", "write": ".*", "read": ".*"}
    ann = {"name": "ann", "password": "a", "permissions": {"/": everything}}
    with started(tmp_path, users=[ann], vhosts=[{"name": "/"}]) as (process, file):
        peer = process.raw()
        peer.handshake("ann", "a", "/")
        bob = {"name": "bob", "password": "b", "permissions": {"v": everything}}
        write(file, users=[bob], vhosts=[{"name": "/"}, {"name": "v"}])
        assert reload(process) == {"changed": ["users", "vhosts"], "needs_restart": []}
        close = peer.expect(amqp.Connection.Close)
        assert "user 'ann' is no longer in the configuration" in close.reply_text
        process.raw().handshake("bob", "b", "v")
        assert rows(process, "list_users") == [["bob", []]]


def test_reload_reports_the_settings_that_need_a_restart(tmp_path: Path) -> None:
    with started(tmp_path) as (process, file):
        settings: Settings = {"store": {"settle_delay_ms": 9}, "data_dir": "/elsewhere"}
        write(file, listeners=["127.0.0.1:1"], **settings)
        restart = ["listeners", "store.settle_delay_ms"]
        # The environment variable overrides the file's `data_dir`.
        assert reload(process) == {"changed": [], "needs_restart": restart}
        process.expect_log(f"WARNING .* changed settings that need a restart: {', '.join(restart)}")
        environment = ask(process, "environment")["result"]
        assert environment["listeners"] == ["127.0.0.1:0"]
        process.channel()


def test_reload_rejects_an_invalid_file_and_keeps_the_old_settings(tmp_path: Path) -> None:
    with started(tmp_path) as (process, file):
        write(file, limits={"heartbeat_s": "x"}, log={"level": "debug"})
        code, text = error_of(ask(process, "reload"))
        assert code == "bad-data"
        assert str(text).startswith(f"{file}:1: limits.heartbeat_s: expected an integer")
        process.expect_log("ERROR .* configuration not reloaded: .* limits.heartbeat_s")
        start = len(process.lines)
        process.send_signal(signal.SIGHUP)
        process.expect_log("ERROR .* configuration not reloaded: .* limits.heartbeat_s", start)
        file.unlink()
        process.send_signal(signal.SIGHUP)
        process.expect_log("configuration not reloaded: .*: cannot be read: No such file", start)
        environment = ask(process, "environment")["result"]
        assert environment["log"]["level"] == "info"


def test_the_log_level_and_format_change_without_a_restart(tmp_path: Path) -> None:
    with started(tmp_path) as (process, file):
        write(file, log={"format": "json", "level": "warning"})
        process.send_signal(signal.SIGHUP)
        wait_until(lambda: is_quiet(process), "the log has only warnings")
        write(file, log={"format": "json"})
        process.send_signal(signal.SIGHUP)
        line = process.expect_log("configuration reloaded: log.level")
        assert json.loads(line)["level"] == "INFO"
        assert ask(process, "set_log_level", level="debug")["result"] == {}
        process.raw().transport.close()
        process.expect_log("closed before sending any data")
        assert error_of(ask(process, "set_log_level", level="loud")) == (
            "bad-argument",
            "unknown log level 'loud': use one of debug, info, warning, error",
        )


def test_reload_switches_to_newly_configured_certificates(
    authority: Authority, tmp_path: Path
) -> None:
    certificate, key = authority.issue("broker")
    listeners: Settings = {"tls_listeners": ["127.0.0.1:0"]}
    with started(tmp_path, tls={"certificate": certificate, "key": key}, **listeners) as (
        process,
        file,
    ):
        first = serial_of(process.tls_port, authority)
        other = [shutil.copy(path, f"{path}.old") for path in (certificate, key)]
        tls = dict(zip(("certificate", "key"), authority.issue("broker"), strict=True))
        write(file, tls=tls | {"version_min": "1.3"}, **listeners)
        changed = ["tls.certificate", "tls.key", "tls.version_min"]
        assert reload(process) == {"changed": changed, "needs_restart": []}
        assert serial_of(process.tls_port, authority) != first
        os.truncate(key, 0)
        code, text = error_of(ask(process, "reload"))
        assert code == "bad-data"
        assert f"tls.key: {key} does not contain a private key" in str(text)
        write(file, tls={"certificate": other[0], "key": other[1]}, **listeners)
        reload(process)
        assert serial_of(process.tls_port, authority) == first
        write(file)
        assert reload(process) == {
            "changed": ["tls.certificate", "tls.key"],
            "needs_restart": ["tls_listeners"],
        }
        assert serial_of(process.tls_port, authority) == first


def test_a_configuration_from_a_pipe_is_read_once(tmp_path: Path) -> None:
    with broker_process(tmp_path / "data", limits={"heartbeat_s": 7}) as process:
        assert reload(process) == {"changed": [], "needs_restart": []}
        process.expect_log("not read from a file: reloading only the certificates")
        environment = ask(process, "environment")["result"]
        assert environment["limits"]["heartbeat_s"] == 7


@pytest.mark.parametrize("timeout_ms", [0, 60_000])
def test_the_consumer_timeout_can_be_reloaded_with_active_consumers(
    tmp_path: Path, timeout_ms: int
) -> None:
    with started(tmp_path, limits={"consumer_timeout_ms": 100_000}) as (process, file):
        ch = process.channel()
        ch.declare_queue("q")
        ch.consume("q")
        write(file, limits={"consumer_timeout_ms": timeout_ms})
        assert reload(process) == {
            "changed": ["limits.consumer_timeout_ms"],
            "needs_restart": [],
        }
        assert ch.queue_exists("q")


EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
# A non-default value for every setting.
OTHERS: Settings = {
    "listeners": ["127.0.0.3:0"],
    "tls_listeners": ["127.0.0.3:0"],
    "tls.certificate": "",
    "tls.key": "",
    "tls.key_password": "p",
    "tls.ca_certificates": "none.pem",
    "tls.client_certificates": "optional",
    "tls.certificate_name": "dns",
    "tls.mechanisms": ["PLAIN"],
    "tls.version_min": "1.3",
    "tls.ciphers": "ECDHE+AESGCM",
    "tls.intermediates_max": 2,
    "tls.complete_chains": True,
    "data_dir": "/elsewhere",
    "vhosts": [{"name": "/"}, {"name": "other", "description": "d"}],
    "users": [{"name": "guest", "password": "guest", "permissions": {"other": EVERYTHING}}],
    "first_start.user": "ann",
    "first_start.password": "p",
    "first_start.vhost": "other",
    "first_start.tags": ["management"],
    "first_start.permissions.configure": "a",
    "first_start.permissions.write": "a",
    "first_start.permissions.read": "a",
    "default_queue_type": "quorum",
    "loopback_users": [],
    "auth.internal_users": False,
    "auth.event_readers": "permitted",
    "auth.http.user_path": "http://127.0.0.3/user",
    "auth.http.vhost_path": "http://127.0.0.3/vhost",
    "auth.http.resource_path": "http://127.0.0.3/resource",
    "auth.http.topic_path": "http://127.0.0.3/topic",
    "auth.http.method": "get",
    "auth.http.timeout_s": 1,
    "auth.http.cache_s": 1,
    "auth.http.allow_empty_passwords": True,
    "auth.http.ca_certificates": "none.pem",
    "auth.oauth.issuer": "http://127.0.0.3",
    "auth.oauth.resource_server_id": "rabbitmq",
    "auth.oauth.jwks_uri": "http://127.0.0.3/keys",
    "auth.oauth.additional_issuers": ["other"],
    "auth.oauth.verify_iss": False,
    "auth.oauth.additional_audiences": ["other"],
    "auth.oauth.verify_aud": False,
    "auth.oauth.discovery_url": "http://127.0.0.3/discovery",
    "auth.oauth.jwks_file": "none.json",
    "auth.oauth.signing_keys": {"key-1": "none.pem"},
    "auth.oauth.default_key": "key-1",
    "auth.oauth.algorithms": ["RS256"],
    "auth.oauth.proxy": "http://127.0.0.3:3128",
    "auth.oauth.scope_prefix": "api://",
    "auth.oauth.scope_aliases": {"ops": ["api://tag:monitoring"]},
    "auth.oauth.additional_scopes_key": ["roles"],
    "auth.oauth.preferred_username_claims": ["email"],
    "auth.oauth.client_id": "web-ui",
    "auth.oauth.client_scopes": ["openid"],
    "auth.oauth.ca_certificates": "none.pem",
    "management.basic_auth": False,
    "management.tls.certificate": "none.pem",
    "management.tls.key": "none.key",
    "management.tls.key_password": "p",
    "management.tls.ca_certificates": "none.pem",
    "management.tls.client_certificates": "none",
    "limits.frame_max": 8192,
    "limits.channel_max": 77,
    "limits.heartbeat_s": 11,
    "limits.handshake_timeout_s": 1,
    "limits.message_size_bytes_max": 1000,
    "limits.connections_max": 3,
    "limits.consumer_timeout_ms": 60_000,
    "limits.quorum_consumer_timeout_ms": 60_000,
    "limits.consumer_timeout_action": "close",
    "limits.outbox_bytes_max": 8192,
    "limits.publish_buffer_bytes_max": 8192,
    "limits.send_timeout_s": 20,
    "limits.default_prefetch": 50,
    "store.journal_file_size_bytes": 1_000_000,
    "store.settle_delay_ms": 9,
    "store.journal_pending_bytes_max": 1_000_000,
    "store.small_writes": "thread",
    "store.verify_bytes_per_second": 1_000,
    "encryption.keys": "",
    "encryption.key_file": "",
    "encryption.key_command": "",
    "encryption.plaintext": "warn",
    "encryption.on_damage": "skip",
    "control.listeners": ["127.0.0.3:0"],
    "control.tls.certificate": "none.pem",
    "control.tls.key": "none.key",
    "control.tls.key_password": "p",
    "control.tls.ca_certificates": "none.pem",
    "control.operators": "operators",
    "links.allowed": ["127.0.0.0/8"],
    "links.pause_at_start": True,
    "memory.high_watermark": 0.5,
    "memory.queue_bytes_max": 2_000_000,
    "dead_letters.published_history": "ignored",
    "disk.free_limit": 100.0,
    "server_properties.product": "other",
    "server_properties.version": "4.0.0",
    "server_properties.cluster_name": "cluster",
    "server_properties.extra": {"a": "b"},
    "definitions.from_rabbitmq": True,
    "definitions.import_links": False,
    "definitions.skip_if_unchanged": True,
    "definitions.file": "/definitions.json",
    "history.chart_days": 2,
    "history.chart_bytes_max": 2_000_000,
    "history.event_days": 2,
    "history.event_bytes_max": 2_000_000,
    "tracing.endpoint": "http://127.0.0.1:4318",
    "tracing.messages_per_second_max": 5,
    "log.level": "warning",
    "log.format": "json",
    "cluster.name": "shop",
    "cluster.node": "a",
    "cluster.copies": 2,
    "cluster.ephemeral_disk": True,
    "cluster.founder": "a",
    "cluster.zone": "east",
    "cluster.rebalance_bytes_per_second": 100_000,
    "cluster.demote_lagging_nodes": False,
    "cluster.absence_timeout_s": 45,
    "cluster.witness_timeout_s": 5,
    "cluster.bind": "127.0.0.3:0",
    "cluster.address": "127.0.0.3:7777",
    "cluster.secret": "a secret of all nodes",
    "cluster.previous_secret": "an earlier secret",
    "cluster.tls.certificate": "",
    "cluster.tls.key": "",
    "cluster.tls.key_password": "p",
    "cluster.tls.ca_certificates": "none.pem",
    "cluster.zookeeper.hosts": ["127.0.0.3:2181"],
    "cluster.zookeeper.user": "ann",
    "cluster.zookeeper.password": "p",
    "cluster.zookeeper.tls.certificate": "",
    "cluster.zookeeper.tls.key": "",
    "cluster.zookeeper.tls.key_password": "p",
    "cluster.zookeeper.tls.ca_certificates": "none.pem",
    "management.listeners": ["127.0.0.3:0"],
    "management.tls_listeners": ["127.0.0.3:0"],
    "management.metrics_listeners": ["127.0.0.3:0"],
    "management.metrics_per_object": True,
}
# Settings that name certificate files, which are tested above.
FILES = (
    *("tls.certificate", "tls.key", "tls.ca_certificates", "tls.client_certificates"),
    *("cluster.tls.certificate", "cluster.tls.key", "cluster.tls.ca_certificates"),
    *("cluster.zookeeper.tls.certificate", "cluster.zookeeper.tls.key"),
    "cluster.zookeeper.tls.ca_certificates",
    # A reload cannot turn encryption on. tests/lifecycle/test_key_rotation.py changes the keys.
    *("encryption.keys", "encryption.key_file", "encryption.key_command"),
)


def tree(settings: Settings) -> dict[str, object]:
    """Convert settings keyed by dotted paths to nested mappings."""
    made: dict[str, object] = {}
    for path, value in settings.items():
        *sections, key = path.split(".")
        inner = made
        for section in sections:
            found = inner.setdefault(section, {})
            assert isinstance(found, dict)
            inner = found
        inner[key] = value
    return made


def at(settings: object, path: str) -> object:
    """Return the setting at a dotted path."""
    for name in path.split("."):
        assert isinstance(settings, dict)
        settings = settings[name]
    return settings


@pytest.mark.nightly
def test_every_setting_is_reloaded_or_reported_as_needing_a_restart(tmp_path: Path) -> None:
    assert set(OTHERS) == {".".join(path) for path in environment_variables().values()}
    # An environment variable overrides the `data_dir` of a broker process.
    given = {key: OTHERS[key] for key in OTHERS if key != "data_dir" and key not in FILES}
    # The broker has no TLS listener, so that no file is read.
    del given["tls_listeners"], given["management.tls_listeners"]
    # It cannot be combined with the cluster settings.
    del given["links.pause_at_start"]
    new = redacted_settings(load(options=tree(given)))
    with started(tmp_path) as (process, file):
        before = ask(process, "environment")["result"]
        file.write_text(json.dumps(tree(given)))
        # A reload cannot turn a single broker into a cluster node.
        restart = sorted(
            k for k in given if k in SETTINGS_NEEDING_RESTART or k.startswith("cluster.")
        )
        changed = sorted(key for key in given if key not in restart)
        assert reload(process) == {"changed": changed, "needs_restart": restart}
        after = ask(process, "environment")["result"]
        for key in changed:
            hidden = key.split(".")[-1] in SECRET_FIELDS
            assert at(after, key) == (HIDDEN if hidden else at(new, key)), key
            assert hidden or at(after, key) != at(before, key), key
        for key in restart:
            assert at(after, key) == at(before, key), key
        check_effects(process)
        file.write_text(json.dumps(tree({**given, "disk.free_limit": 0})))
        assert at(reload(process), "changed") == ["disk.free_limit"]
        process.drop_clients()
        peer = process.raw()
        peer.handshake(vhost="other", channel_max=77, frame_max=8192)
        ch = peer.open_channel()
        ch.publish(b"x" * 1001)
        ch.expect_channel_close(406)


def check_effects(process: BrokerProcess) -> None:
    """Assert that clients observe the reloaded settings."""
    peer = process.raw()
    peer.greet()
    properties = peer.server_properties
    names = ("product", "version", "cluster_name", "a")
    assert [properties[name] for name in names] == ["other", "4.0.0", "cluster", "b"]
    peer.log_in()
    peer.tune_ok(channel_max=77, frame_max=8192, heartbeat=0)
    assert peer.tune is not None
    assert (peer.tune.channel_max, peer.tune.frame_max, peer.tune.heartbeat) == (77, 8192, 11)
    peer.open("other")
    silent = process.raw()
    silent.greet()
    silent.expect_dropped()
    process.expect_log("no connection.open within 1 s")
    wait_until(
        lambda: "disk" in str(ask(process, "status")["result"]["alarm"]),
        "an alarm",
    )
    others = [process.raw() for _ in range(3)]
    for other in others[:2]:
        other.handshake(vhost="other", channel_max=77, frame_max=8192)
    others[2].greet()
    others[2].log_in()
    others[2].tune_ok(channel_max=77, frame_max=8192)
    others[2].send(0, amqp.Connection.Open(virtual_host="other"))
    others[2].expect_connection_close(530)


def test_a_reload_that_allows_remote_guest_logins_logs_a_warning(tmp_path: Path) -> None:
    # A loopback address in a form that only the system's resolver recognizes.
    opened: Settings = {"listeners": ["127.1:0"]}
    with started(tmp_path, **opened) as (process, file):
        process.expect_log("WARNING .* user 'guest' .* may log in from this host only")
        assert not process.find_log("may log in from anywhere")
        write(file, **opened, loopback_users=[])
        reload(process)
        process.expect_log("WARNING .* user 'guest' .* may log in from anywhere")
