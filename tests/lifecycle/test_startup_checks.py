"""The warning about the default password of the `guest` user.

A broker does not run the links of a backup, nor any with `--pause-links`.
"""

import json
from random import Random

import pytest
from click.testing import CliRunner

from amqbroker.cli import main
from amqbroker.config import ConfigError, load
from amqbroker.lifecycle.startup_checks import warn_about_guest
from amqbroker.node import Node
from amqbroker.store.journal.journal import Journal
from tests.support.messages import PERSISTENT
from tests.support.process import broker_process


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ({}, ""),
        ({"listeners": ["localhost:0", "[::1]:0", "127.0.0.2:0"]}, ""),
        (
            {"listeners": ["127.0.0.1:0", "0.0.0.0:5672"]},
            "the broker listens on 0.0.0.0:5672, and user 'guest' still has the password 'guest': "
            "it may log in from this host only (loopback_users), but any local user can do "
            "so. Change the password (amqbroker ctl change_password guest) or delete the user "
            "(amqbroker ctl delete_user guest)",
        ),
        (
            {"listeners": ["[::]:5672"], "loopback_users": []},
            "the broker listens on [::]:5672, and user 'guest' still has the password 'guest': it "
            "may log in from anywhere: anyone who can reach the broker has full control of it. "
            "Change the password (amqbroker ctl change_password guest) or delete the user "
            "(amqbroker ctl delete_user guest)",
        ),
        ({"listeners": ["0.0.0.0:5672"], "users": [{"name": "guest", "password": "other"}]}, ""),
        ({"listeners": ["0.0.0.0:5672"], "users": [{"name": "ann", "password": "guest"}]}, ""),
    ],
)
def test_a_public_listener_with_the_default_guest_password_logs_a_warning(
    settings: dict[str, object], warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(load(options=settings), Journal(), None, Random(1), 0.0)
    warn_about_guest(node.broker)
    assert caplog.messages == ([warning] if warning else [])


@pytest.mark.nightly
def test_paused_shovel_leaves_its_source_alone_until_it_is_resumed(tmp_path):
    with broker_process(tmp_path / "source") as source:
        remote = source.channel()
        remote.declare_queue("q", durable=True)
        ends = {"src-uri": source.uri, "src-queue": "q", "dest-uri": "amqp://", "dest-queue": "d"}
        with broker_process(tmp_path / "copy") as original:
            original.channel().declare_queue("d", durable=True)
            original.control("set_parameter", "shovel", "s", json.dumps(ends))
            original.stop()
        remote.publish(key="q", properties=PERSISTENT)
        with broker_process(tmp_path / "copy", arguments=["--pause-links"]) as copy:
            assert "paused" in copy.control("shovel_status")
            assert copy.find_log("--pause-links .* so all shovels and upstreams are paused")
            remote.wait_ready("q", 1)
            copy.control("resume_link", "shovel", "s")
            copy.channel().wait_ready("d", 1)


def test_cluster_node_refuses_to_pause_the_links_of_its_cluster():
    cluster = {"name": "east", "node": "a", "secret": "s" * 32, "zookeeper": {"hosts": ["zk:2181"]}}
    with pytest.raises(ConfigError, match=r"links\.pause_at_start.*single broker"):
        load(json.dumps({"cluster": cluster, "links": {"pause_at_start": True}}))


def _paused_links(data, *commands):
    """Start a broker, run `ctl` commands, and return the names of the paused shovels."""
    with broker_process(data) as broker:
        for command in commands:
            broker.control(*command)
        rows = broker.control("shovel_status").splitlines()
        paused = {name for name in ("busy", "idle") for x in rows if name in x and "paused" in x}
        has_warned = bool(broker.find_log("is a backup"))
        broker.stop()
    return paused, has_warned


@pytest.mark.long
def test_a_backup_starts_with_its_links_paused_and_restore_resumes_them(tmp_path):
    data, backup, second = tmp_path / "data", tmp_path / "monday", tmp_path / "tuesday"
    ends = {"src-uri": "amqp://", "src-queue": "q", "dest-uri": "amqp://", "dest-queue": "d"}
    links = [("set_parameter", "shovel", name, json.dumps(ends)) for name in ("busy", "idle")]
    _paused_links(data, *links, ("pause_link", "shovel", "idle"), ("backup", str(backup)))

    def restore():
        done = CliRunner().invoke(main, ["restore", str(backup), "--data-dir", str(data)])
        assert done.exit_code == 0, done.output

    restore()
    assert _paused_links(data) == ({"idle"}, False)
    for _ in range(2):
        assert _paused_links(backup) == ({"busy", "idle"}, True)
    restore()
    assert _paused_links(data) == ({"idle"}, False)
    # A backup may take the original's place. Its own backups are paused again.
    _paused_links(backup, ("resume_link", "shovel", "busy"), ("backup", str(second)))
    assert _paused_links(backup) == ({"idle"}, False)
    assert _paused_links(second) == ({"busy", "idle"}, True)
