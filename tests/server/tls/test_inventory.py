"""The expiry of loaded certificates appears in the findings and the metrics."""

import anyio
import pytest

from amqbroker.management.findings.certificates import certificate_findings
from amqbroker.management.parameters import clear_parameter, set_parameter
from amqbroker.server.tls.inventory import CertificateInventory
from tests.support.admin.api import Api
from tests.support.admin.metrics import scrape
from tests.support.auth.certificates import PAST, Authority, serial_of
from tests.support.cluster.processes import run
from tests.support.links.sites import shovel_value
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


def test_the_files_of_a_link_are_tracked_until_it_is_deleted(node, tmp_path):
    broker, authority = node.node.broker, Authority(tmp_path)
    certificate, key = authority.issue("link", expired=True)

    def expired():
        node.advance(1.0)
        anyio.run(CertificateInventory(broker).update_links, node.node.relay.certificate_files())
        return [row[6] for row in certificate_findings(broker, PAST.timestamp())]

    value = shovel_value(
        src_uri=f"amqps://localhost?cacertfile={tmp_path}/missing",
        dest_uri=f"amqps://localhost?cacertfile={authority.file}&certfile={certificate}&keyfile={key}",
    )
    set_parameter(broker, "/", "shovel", "s", value, "")
    assert expired() == [f"link:{certificate}"]
    authority.issue("link")
    assert expired() == []
    assert set(broker.alarms.certificate_periods) == {
        f"link:{certificate}",
        f"link:{authority.file}",
    }
    clear_parameter(broker, "/", "shovel", "s")
    assert (expired(), broker.alarms.certificate_periods) == ([], {})
