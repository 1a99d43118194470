"""The procedures of docs/CLUSTER.md for certificates and the secret, on real nodes."""

import pytest

from tests.support.auth.certificates import Authority
from tests.support.cluster.processes import SECRET, run
from tests.support.cluster.zookeeper import is_installed

pytestmark = pytest.mark.skipif(not is_installed(), reason="Debian's zookeeper is not installed")

NEW = "the next secret of the nodes"


def issue(authority, name, **options):
    certificate, key = authority.issue(name, **options)
    return {"certificate": certificate, "key": key, "ca_certificates": authority.file}


def test_an_expired_certificate_is_named_and_a_reload_replaces_it(cluster, tmp_path):
    authority = Authority(tmp_path)
    a = cluster.start("a", tls=issue(authority, "a", expired=True))
    b = cluster.start("b", tls=issue(authority, "b", expired=True), wait=False)
    b.expect_log("cannot connect to node 'a' .*certificate has expired")
    issue(authority, "a")
    assert run(a, "reload") == "reloaded: cluster.tls.certificate, cluster.tls.key\n"
    a.expect_log("refused a cluster connection .*certificate has expired")
    b.expect_log("cannot connect to node 'a' .*does not accept this node's TLS certificate")
    (tmp_path / "a.key").write_text("truncated")
    assert "cluster.tls.key" in cluster.reload("a", code=69, secret=NEW)
    issue(authority, "b")
    run(b, "reload")
    b.expect_log(" ready on ")
    assert "needs a restart: cluster.tls" in cluster.reload("b", tls={})


def test_a_node_can_restart_at_each_step_of_a_change_of_the_secret(cluster):
    cluster.start_all("ab")
    assert "a new connection to node 'b'" in cluster.reload("a", secret=NEW)
    assert "would fail" not in cluster.reload("a", previous_secret=SECRET)
    assert SECRET not in run(cluster.nodes["a"], "environment")
    cluster.start("b")
    cluster.start("b", secret=NEW, previous_secret=SECRET)
    assert "would fail" not in cluster.reload("a", previous_secret="")
    cluster.start("b", secret=NEW)
    cluster.start("b", wait=False).expect_log("its cluster.secret differs")
