"""The steps that change the certificates, the secret and ZooKeeper, as in docs/MAINTENANCE.md.

Each ends with a restart of one node, because only new connections use the new settings.
"""

from functools import partial
from pathlib import Path
from secrets import token_hex

from cryptography.x509 import load_pem_x509_certificate

from interop.failures.lifecycle.cluster import Cluster
from tests.support.auth.certificates import Authority, serial_of
from tests.support.polling import FailedError, wait_until

RENEWAL_S = 60


def renew_certificates(cluster: Cluster) -> None:
    """Replace the CA, and all certificates twice, without a command or a signal."""
    trusted = Path(cluster.authority.file)
    old = trusted.read_text()
    cluster.authority = Authority(cluster.folder)
    new = trusted.read_text()
    trusted.write_text(old + new)
    for _ in range(2):
        serials = {name: _issue(cluster, name) for name in cluster.nodes}
        for name, serial in serials.items():
            wait_until(partial(_serves, cluster, name, serial), f"{name}'s renewal", RENEWAL_S, 1)
    trusted.write_text(new)
    cluster.restart(max(cluster.nodes))


def _issue(cluster: Cluster, name: str) -> int:
    cluster.issue_certificate(name)
    return load_pem_x509_certificate((cluster.folder / f"{name}.pem").read_bytes()).serial_number


def _serves(cluster: Cluster, name: str, serial: int) -> bool:
    return int(str(serial_of(cluster.machines[name].peer_port, cluster.authority)), 16) == serial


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
