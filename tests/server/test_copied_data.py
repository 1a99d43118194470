"""`--pause-links` keeps a broker from running the links in its data directory."""

import json

import pytest

from amqbroker.config import ConfigError, load
from tests.support.messages import PERSISTENT
from tests.support.process import broker_process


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
