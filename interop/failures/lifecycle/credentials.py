"""The steps that follow "Changing credentials and ZooKeeper" in docs/MAINTENANCE.md.

Each ends with a restart of one node, because only new connections use the new settings.
"""

from __future__ import annotations

from pathlib import Path
from secrets import token_hex

from interop.failures.lifecycle.cluster import Cluster
from tests.support.auth.certificates import Authority
from tests.support.polling import FailedError


def renew_certificates(cluster: Cluster) -> None:
    """Replace all certificates, and their CA."""
    trusted = Path(cluster.authority.file)
    old = trusted.read_text()
    cluster.authority = Authority(cluster.folder)
    new = trusted.read_text()
    trusted.write_text(old + new)
    _reload_all(cluster, "cluster.tls.ca_certificates")
    for name in cluster.nodes:
        cluster.issue_certificate(name)
    _reload_all(cluster, "cluster.tls.certificate")
    trusted.write_text(new)
    _reload_all(cluster, "cluster.tls.ca_certificates")
    cluster.restart(max(cluster.nodes))


def change_secret(cluster: Cluster) -> None:
    """Introduce a new secret, and withdraw the old one."""
    cluster.settings |= {"secret": token_hex(32), "previous_secret": cluster.settings["secret"]}
    _reload_all(cluster, "cluster.secret")
    del cluster.settings["previous_secret"]
    _reload_all(cluster, "cluster.previous_secret")
    cluster.restart(max(cluster.nodes))


def move_zookeeper(cluster: Cluster) -> None:
    """Move to an empty ensemble, and stop the old one."""
    old, cluster.zookeeper = cluster.zookeeper, cluster.start_zookeeper()
    cluster.settings["zookeeper"] = {"hosts": cluster.zookeeper.hosts.split(",")}
    _reload_all(cluster, "cluster.zookeeper.hosts")
    cluster.ctl(max(cluster.nodes), "renew_cluster")
    old.stop()
    cluster.wait_whole()
    cluster.restart(max(cluster.nodes))


def _reload_all(cluster: Cluster, setting: str) -> None:
    for name in cluster.nodes:
        cluster.configure(name)
        result, _ = cluster.ask(name, "reload")
        if result is None or setting not in result["changed"] or "warnings" in result:
            raise FailedError(f"node {name} did not reload {setting} cleanly: {result}")
