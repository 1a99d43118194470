"""Node status in RabbitMQ's format."""

import json
import re
from pathlib import Path

from amqbroker.testing import Broker
from tests.support.admin.rabbitmqctl import invoke

# The status fields of RabbitMQ 3.10 that amqbroker also has.
STATUS = """active_plugins alarms data_directory disk_free disk_free_limit enabled_plugin_file
    is_under_maintenance listeners memory pid product_name product_version rabbitmq_version totals
    uptime vm_memory_high_watermark_limit"""


def test_status_has_rabbitmqs_text_and_json_fields(running: Broker) -> None:
    text = invoke(running, "status").stdout
    assert text.startswith("Status of node rabbit@localhost ...\nRuntime\n\nOS PID: ")
    # Ansible and Puppet search for the version with these patterns.
    for pattern in (r"RabbitMQ version: (?P<version>.*)", r"RabbitMQ.*?([\d\.]+)"):
        found = re.search(pattern, text)
        assert found is not None
        assert found[1] == "3.13.7"
    value = json.loads(invoke(running, "status", "--formatter", "json").stdout)
    assert sorted(value) == sorted(STATUS.split())
    assert value["rabbitmq_version"] == "3.13.7"
    assert value["totals"] == {"connection_count": 0, "queue_count": 0, "virtual_host_count": 1}
    assert [each["port"] for each in value["listeners"]] == [running.port]


def test_cluster_status_lists_a_single_broker_as_the_running_node(running: Broker) -> None:
    text = invoke(running, "-q", "cluster_status").stdout
    assert "Cluster name: amqbroker\n" in text
    assert "Running Nodes\n\nrabbit@localhost\n" in text
    value = json.loads(invoke(running, "cluster_status", "--formatter", "json").stdout)
    assert value["running_nodes"] == ["rabbit@localhost"]


def test_environment_has_no_passwords(running: Broker) -> None:
    text = invoke(running, "environment").stdout
    assert "\n  {data_dir,<<" in text
    value = json.loads(invoke(running, "environment", "--formatter", "json").stdout)
    assert value["amqbroker"]["first_start"]["password"] == "***"


def test_version_commands_print_the_advertised_rabbitmq_version(running: Broker) -> None:
    assert invoke(running, "version").stdout == "3.13.7\n"
    assert invoke(running, "-q", "server_version").stdout == "3.13.7\n"


def test_wait_commands_succeed_or_time_out_with_75(running: Broker, tmp_path: Path) -> None:
    for command in (("await_startup",), ("wait", "/run/pid"), ("await_online_nodes", "1")):
        assert invoke(running, *command).exit_code == 0
        assert invoke(str(tmp_path), "-t", "0.01", *command).exit_code == 75
    assert invoke(running, "await_online_nodes", "2").exit_code == 75
    assert invoke(running, "-q", "stop").exit_code == 0
    assert invoke(running, "-q", "ping").exit_code == 69


def test_enabling_an_unknown_feature_flag_fails(running: Broker) -> None:
    assert "quorum_queue\tenabled\n" in invoke(running, "-q", "list_feature_flags").stdout
    assert invoke(running, "enable_feature_flag", "nonsense").exit_code != 0
