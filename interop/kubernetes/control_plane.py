"""Starts etcd, the API server, the controllers and the scheduler, and makes API requests."""

import json
import secrets
import ssl
import subprocess
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any, Final

import trustme

from tests.support.polling import wait_until

SITE: Final = Path("/run/amqbroker-kubernetes")
KUBECONFIG: Final = SITE / "kubeconfig"
LOGS: Final = SITE / "logs"
HOST: Final = "127.0.0.1"
PORT: Final = 6443
NODE_COUNT: Final = 7

Document = dict[str, Any]

_CLIENT: Final = f"--kubeconfig={KUBECONFIG} --leader-elect=false --secure-port=0"
_OPTIONS: Final = {
    "etcd": "--unsafe-no-fsync",
    "kube-apiserver": f"""--etcd-servers=http://{HOST}:2379 --secure-port={PORT}
        --bind-address={HOST} --advertise-address={HOST} --endpoint-reconciler-type=none
        --tls-cert-file=pem --tls-private-key-file=pem --token-auth-file=tokens
        --service-account-key-file=pem --service-account-signing-key-file=pem
        --service-account-issuer=test --service-cluster-ip-range=10.0.0.0/24
        --disable-admission-plugins=TaintNodesByCondition""",
    "kube-controller-manager": f"""{_CLIENT} --pvclaimbinder-sync-period=2s
        --controllers=statefulset,disruption,serviceaccount,persistentvolume-binder
        --controllers=pvc-protection,garbagecollector,namespace,deployment,replicaset""",
    # By default, the scheduler can take as long to retry a pod as Helm waits for it.
    "kube-scheduler": f"{_CLIENT} --pod-max-in-unschedulable-pods-duration=10s",
}


class ApiError(OSError):
    """The API server has refused a request."""


def api(method: str, path: str, body: Document | None = None) -> Document:
    """Make a request to the core API group."""
    token = (SITE / "tokens").read_text().partition(",")[0]
    kind = "merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {token}", "Content-Type": f"application/{kind}"}
    tls = ssl.create_default_context(cafile=SITE / "ca")
    with closing(HTTPSConnection(HOST, PORT, timeout=60, context=tls)) as connection:
        connection.request(method, f"/api/v1/{path}", body and json.dumps(body), headers)
        response = connection.getresponse()
        if response.status >= HTTPStatus.BAD_REQUEST:
            raise ApiError(f"{method} {path}: {response.read().decode()}")
        return json.load(response)


def start() -> None:
    """Start the programs, which end with the PID namespace, and register nodes in three zones."""
    token, authority = secrets.token_hex(), trustme.CA()
    (SITE / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(SITE / "pem")
    authority.cert_pem.write_to_path(SITE / "ca")
    cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(SITE / "ca")}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    KUBECONFIG.touch(0o600)
    KUBECONFIG.write_text(json.dumps(config))
    for program, options in _OPTIONS.items():
        with (LOGS / f"{program}.log").open("w") as log:
            command = [SITE / "programs" / program, *options.split()]
            subprocess.Popen(command, cwd=SITE, stdout=log, stderr=log)
        if program == "kube-apiserver":
            wait_until(_answers, "the API server answers", 300, 1)
    for number in range(NODE_COUNT):
        name, zone = f"node-{number}", f"zone-{number % 3}"
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {
            "capacity": {"cpu": "8", "memory": "16Gi", "pods": "100"},
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        api("POST", "nodes", {"metadata": {"name": name, "labels": labels}, "status": status})


def _answers() -> bool:
    with suppress(OSError):
        return bool(api("GET", "namespaces/default"))
    return False
