"""The expiry of loaded certificates appears in the findings and the metrics."""

import pytest

from amqbroker.management.findings.certificates import certificate_findings
from tests.support.admin.api import Api
from tests.support.admin.metrics import scrape
from tests.support.auth.certificates import Authority, serial_of
from tests.support.cluster.processes import run
from tests.support.ports import free_port
from tests.support.process import broker_process

DAY_S = 86_400


@pytest.mark.parametrize(
    ("lifetime", "left", "kinds"),
    [
        (365, 15, []),
        (365, 13, ["certificate_expiring"]),
        (1, 0.3, []),
        (1, 0.2, ["certificate_expiring"]),
        (1, 0, ["certificate_expired"]),
    ],
)
def test_the_warning_period_depends_on_the_lifetime(node, lifetime, left, kinds):
    broker = node.node.broker
    broker.alarms.certificate_periods["tls.certificate"] = (0.0, float(lifetime * DAY_S))
    rows = certificate_findings(broker, float((lifetime - left) * DAY_S))
    assert [row[0] for row in rows] == kinds


def test_expired_certificates_are_reported_until_a_reload_replaces_them(tmp_path):
    authority, port, metrics_port = Authority(tmp_path), free_port(), free_port()

    def issue(name, **options):
        return dict(zip(("certificate", "key"), authority.issue(name, **options), strict=True))

    management = {
        "listeners": ["127.0.0.1:0"],
        "metrics_listeners": [f"127.0.0.1:{metrics_port}"],
        "tls_listeners": [f"127.0.0.1:{port}"],
        "tls": issue("https", expired=True),
    }
    with broker_process(
        tmp_path / "data",
        config_file=tmp_path / "config.json",
        management=management,
        tls_listeners=["127.0.0.1:0"],
        tls=issue("amqps", expired=True),
    ) as process:
        process.management_url = process.expect_log("HTTP API on ").split()[-2].strip("/,")
        api = Api(process)

        def expired():
            rows = api.get("attention")["findings"]
            found = sorted(row["reason"] for row in rows if row["kind"] == "certificate_expired")
            assert found == sorted(
                name.split('"')[1]
                for name, value in scrape(f"http://127.0.0.1:{metrics_port}").items()
                if "certificate_remaining_seconds" in name and float(value) < 0
            )
            return found

        issue("https")
        assert expired() == ["management.tls.certificate", "tls.certificate"]
        assert "management.tls.certificate" in run(process, "reload")
        assert expired() == ["tls.certificate"]
        assert serial_of(port, authority)
