"""Output and exit codes of failing `rabbitmqctl` health checks."""

from pathlib import Path

from amqbroker.testing import Broker, broker
from tests.support.admin.rabbitmqctl import invoke


def test_listener_checks_pass_until_the_node_is_drained(running: Broker) -> None:
    port = str(running.port)
    assert invoke(running, "-q", "check_port_listener", port).stdout == (
        f"A listener for port {port} is running on node rabbit@localhost.\n"
    )
    assert invoke(running, "-q", "check_port_connectivity").stdout == (
        f"Successfully connected to ports {port} on node rabbit@localhost.\n"
    )
    line = f"Interface: 127.0.0.1, port: {port}, protocol: amqp, purpose: AMQP 0-9-1\n"
    assert invoke(running, "-q", "listeners").stdout == line
    assert invoke(running, "drain").exit_code == 0
    closed = invoke(running, "-q", "check_port_connectivity")
    assert (closed.exit_code, closed.stdout) == (69, "")
    assert closed.stderr.endswith(line)


def test_listeners_include_the_http_and_metrics_ports(tmp_path: Path) -> None:
    pages = {"listeners": ["127.0.0.1:0"], "metrics_listeners": ["127.0.0.1:0"]}
    with broker(data_dir=str(tmp_path), management=pages) as running:
        shown = invoke(running, "-q", "listeners").stdout
        assert f"port: {running.http_port}, protocol: http, purpose: HTTP API\n" in shown
        assert "protocol: http/prometheus, purpose: Prometheus exporter API over HTTP\n" in shown
        assert invoke(running, "status").exit_code == 0


def test_alarm_checks_fail_during_a_disk_alarm(tmp_path: Path) -> None:
    with broker(data_dir=str(tmp_path), disk={"free_limit": 100.0}) as running:
        result = invoke(running, "-q", "check_alarms")
        while result.exit_code == 0:
            result = invoke(running, "-q", "check_alarms")
        assert (result.exit_code, result.stdout) == (69, "")
        assert result.stderr.endswith("Free disk space alarm on node rabbit@localhost\n")
        assert invoke(running, "check_local_alarms").exit_code == 69
        assert invoke(running, "-q", "alarms").stdout == (
            "Free disk space alarm on node rabbit@localhost\n"
        )
