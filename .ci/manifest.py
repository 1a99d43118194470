"""Apply config/kubernetes.yaml to a real API server, in a namespace with restricted pod security.

The argument is a directory with `etcd` and `kube-apiserver`, which run on loopback. There are no
controllers or nodes, so this script creates the first pod of each StatefulSet, and no pod runs.
"""

from __future__ import annotations

import json
import secrets
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing, suppress
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import trustme
import yaml

FILE = Path(__file__).resolve().parent.parent / "config" / "kubernetes.yaml"
HOST = "127.0.0.1"
NAMESPACE = "restricted"
# Generous, because CI runs this script with a low CPU priority.
READY_WITHIN_S = 300

Document = dict[str, Any]


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [server.getsockname()[1] for server in servers]


class ApiServer:
    """An API server and its etcd, which run until `stack` is closed."""

    def __init__(self, programs: Path, stack: ExitStack) -> None:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._port, client_port, peer_port = free_ports(3)
        self._token = secrets.token_hex()
        (directory / "tokens").write_text(f"{self._token},admin,admin,system:masters\n")
        authority = trustme.CA()
        authority.issue_cert(HOST).private_key_and_cert_chain_pem.write_to_path(directory / "pem")
        self._tls = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
        etcd, peer = f"http://{HOST}:{client_port}", f"http://{HOST}:{peer_port}"
        commands = {
            "etcd": f"""--listen-client-urls={etcd} --advertise-client-urls={etcd}
                --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}
                --initial-cluster=default={peer} --unsafe-no-fsync""",
            "kube-apiserver": f"""--etcd-servers={etcd} --secure-port={self._port}
                --bind-address={HOST} --advertise-address={HOST} --endpoint-reconciler-type=none
                --tls-cert-file=pem --tls-private-key-file=pem --token-auth-file=tokens
                --service-account-key-file=pem --service-account-signing-key-file=pem
                --service-account-issuer=test --service-cluster-ip-range=10.0.0.0/24""",
        }
        self._log = directory / "log"
        log = stack.enter_context(self._log.open("w"))
        self._processes = []
        for program, options in commands.items():
            command = [programs / program, *options.split()]
            process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
            self._processes.append(stack.enter_context(process))
            stack.callback(process.kill)

    def wait_until_ready(self) -> None:
        end = time.monotonic() + READY_WITHIN_S
        while time.monotonic() < end and all(each.poll() is None for each in self._processes):
            with suppress(OSError):
                if not self._request("GET", "/readyz", None):
                    return
            time.sleep(0.5)
        raise SystemExit(f"the API server did not start:\n{self._log.read_text()[-3000:]}")

    def create(self, document: Document) -> str:
        """Create an object. Return the server's error or warning, or ""."""
        version, kind = document["apiVersion"], document["kind"]
        group = "api" if version == "v1" else "apis"
        scope = "" if kind == "Namespace" else f"/namespaces/{NAMESPACE}"
        path = f"/{group}/{version}{scope}/{kind.lower()}s?fieldValidation=Strict"
        return self._request("POST", path, json.dumps(document))

    def _request(self, method: str, path: str, body: str | None) -> str:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        with closing(
            HTTPSConnection(HOST, self._port, timeout=60, context=self._tls)
        ) as connection:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            if response.status in (HTTPStatus.OK, HTTPStatus.CREATED):
                return response.getheader("Warning", "")
            return f"{response.status} {response.read().decode()}"


def core_object(kind: str, name: str, **fields: Document) -> Document:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}


def first_pod(stateful_set: Document) -> list[Document]:
    """Return the volume claims and the pod that the StatefulSet controller would create first."""
    name, spec = f"{stateful_set['metadata']['name']}-0", stateful_set["spec"]
    pod = spec["template"]["spec"]
    claims, volumes = [], list(pod.get("volumes", []))
    for template in spec["volumeClaimTemplates"]:
        volume = template["metadata"]["name"]
        claim = f"{volume}-{name}"
        claims.append(core_object("PersistentVolumeClaim", claim, spec=template["spec"]))
        volumes.append({"name": volume, "persistentVolumeClaim": {"claimName": claim}})
    return [*claims, core_object("Pod", name, spec=pod | {"volumes": volumes})]


def main() -> None:
    namespace = core_object("Namespace", NAMESPACE)
    namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "restricted"}
    documents = [namespace, core_object("ServiceAccount", "default")]
    for document in yaml.safe_load_all(FILE.read_text()):
        documents.append(document)
        if document["kind"] == "StatefulSet":
            documents += first_pod(document)
    with ExitStack() as stack:
        server = ApiServer(Path(sys.argv[1]).resolve(), stack)
        server.wait_until_ready()
        for document in documents:
            name = f"{document['kind']} {document['metadata']['name']}"
            if complaint := server.create(document):
                raise SystemExit(f"{name}: {complaint}")
            print(f"created {name}")
        plain = core_object("Pod", "plain", spec={"containers": [{"name": "a", "image": "a"}]})
        if "violates PodSecurity" not in server.create(plain):
            raise SystemExit("the namespace does not enforce pod security")


if __name__ == "__main__":
    main()
