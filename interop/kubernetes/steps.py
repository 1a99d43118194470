"""The steps of the test. Each starts and ends with a healthy release, so any can run alone."""

import json
import re
import socket
import ssl
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp
from typing import Final
from urllib.request import urlopen

import pika
import pytest
import yaml

from amqbroker.config import Listener
from interop.kubernetes.control_plane import LOGS, SITE, ApiError, Document, api
from interop.kubernetes.kubelet import FAULTS
from interop.kubernetes.load import NAMESPACE, Load, connect
from interop.kubernetes.network import IS_IPV6
from interop.kubernetes.sandbox import read_data
from interop.production.site import manual, shell
from tests.promises.releases import LATEST_RELEASE, RELEASE_COMMITS
from tests.support.documents import ROOT, blocks
from tests.support.polling import wait_until

PAGE: Final = ROOT / "docs" / "KUBERNETES.md"
NAME: Final = "mq-amqbroker"
KUBECTL: Final = f"kubectl -n {NAMESPACE}"
CTL: Final = f"{KUBECTL} exec {NAME}-0 -- amqbroker ctl"
WAIT_S: Final = 300
# Longer than a failover, but shorter than a wait for DNS or for a replica to be rebuilt.
PAUSE_MAX_S: Final = 20


def _follow(heading: str) -> str:
    return shell(manual(heading, PAGE))


def _upgrade_with(options: str) -> str:
    return f"{manual('Change settings and upgrade', PAGE).strip()} {options}"


def _create_namespace(name: str) -> None:
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    if name not in [each["metadata"]["name"] for each in api("GET", "namespaces")["items"]]:
        api("POST", "namespaces", {"metadata": {"name": name, "labels": labels}})


def _ready_pods(component: str) -> list[str]:
    """Return the addresses of the release's ready pods."""
    labels = f"app.kubernetes.io/instance=mq,app.kubernetes.io/component={component}"
    return [
        pod["status"]["podIP"]
        for pod in api("GET", f"namespaces/{NAMESPACE}/pods?labelSelector={labels}")["items"]
        if "deletionTimestamp" not in pod["metadata"]
        and any(each["ready"] for each in pod["status"].get("containerStatuses", ()))
    ]


def _await_health() -> None:
    def is_healthy() -> bool:
        assert not FAULTS.exists(), FAULTS.read_text()
        if not len(_ready_pods("broker")) >= len(_ready_pods("zookeeper")) == 3:
            return False
        members = json.loads(shell(f"{CTL} cluster_status --json 2>/dev/null"))
        return not any(each["lacking"] for each in members)

    wait_until(is_healthy, "all pods are ready, and no queue lacks a replica", WAIT_S, 2)


def install() -> None:
    """Install the last release's chart, unless it lacks IPv6. The first upgrade replaces it."""
    _create_namespace(NAMESPACE)
    if "mq" not in shell(f"helm list -q -n {NAMESPACE}").split():
        shell(
            f"git -C {ROOT} archive --prefix old/ {RELEASE_COMMITS[LATEST_RELEASE]} config | tar -x"
        )
        chart = "config/chart" if IS_IPV6 else "old/config/chart"
        shell(manual("Install", PAGE).replace("config/chart", chart))
    _await_health()
    assert "BEGIN CERTIFICATE" in _follow("Connect")


def refusals() -> None:
    render = f"helm template mq config/chart -n {NAMESPACE} 2>/dev/null"
    assert shell(render) == shell(f"{render} --dry-run=server")
    shell(manual("Install", PAGE), refusal="already exists")
    shell(_upgrade_with("--set replicaCount=1"), refusal="a single broker")
    shell(f"{KUBECTL} run plain --image=plain", refusal="violates PodSecurity")
    assert "guest" not in shell(f"{CTL} list_users")


def renew() -> None:
    _follow("Renew the certificates")
    internal, clients = (
        read_data(NAMESPACE, "secrets", f"{NAME}-{role}") for role in ("internal", "clients")
    )
    (SITE / "internal.pem").write_text(internal["tls.key"] + internal["tls.crt"])
    context = ssl.create_default_context(cadata=internal["ca.crt"] + clients["ca.crt"])
    context.load_cert_chain(SITE / "internal.pem")
    context.check_hostname = False

    def is_renewed(address: str, port: int) -> bool:
        expected = (clients if port in (5671, 15671) else internal)["tls.crt"]
        with (
            suppress(OSError),
            socket.create_connection((address, port), 10) as plain,
            context.wrap_socket(plain) as secure,
        ):
            return secure.getpeercert(True) == ssl.PEM_cert_to_DER_cert(expected)
        return False

    def await_port(component: str, port: int, count: int) -> None:
        wait_until(
            lambda: sum(is_renewed(each, port) for each in _ready_pods(component)) == count,
            f"port {port} has the new certificate",
            WAIT_S,
            3,
        )

    # Only ZooKeeper's leader listens on 2888.
    for port, count in ((2281, 3), (3888, 3), (2888, 1)):
        await_port("zookeeper", port, count)
    for port in (5671, 15671, 25672):
        await_port("broker", port, 3)


def upgrade() -> None:
    """Change a password, a setting, and the user id of all pods."""
    old = read_data(NAMESPACE, "secrets", f"{NAME}-users")["admin"]
    new = f' {time.time()}: "#$(HOME)\\'
    # The upgrade restarts the pods, so the other commands are not needed.
    patch = manual("Change a password", PAGE).partition(" &&")[0]
    shell(patch.replace('"NEW-PASSWORD"', json.dumps(new)))
    ids = ",".join(f"podSecurityContext.{of}=null" for of in ("runAsUser", "runAsGroup", "fsGroup"))
    shell(_upgrade_with(f"--set {ids}"))
    assert shell(f"{KUBECTL} exec {NAME}-0 -- id -u").strip() != "5672"
    connect(NAME, "admin", new).close()
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        connect(NAME, "admin", old)


def evict() -> None:
    def request(pod: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        api("POST", f"namespaces/{NAMESPACE}/pods/{pod}/eviction", eviction)

    for name in (NAME, f"{NAME}-zookeeper"):
        request(f"{name}-2")
        with pytest.raises(ApiError, match="disruption budget"):
            request(f"{name}-1")


def delete_pods() -> None:
    shell(f"{KUBECTL} delete pods -l app.kubernetes.io/instance=mq")


def _replace_volumes(pods: str) -> None:
    shell(manual("Replace a volume", PAGE).replace(f"{NAME}-1", f"{NAME}-{pods}"))


def volumes() -> None:
    """Replace the volumes of one machine, and then two of ZooKeeper's."""
    _replace_volumes("{1,zookeeper-2}")
    _await_health()
    assert "replaced" in shell(f"{CTL} cluster_status")
    _replace_volumes("zookeeper-{0,1}")


def scale() -> None:
    """Scale up with an upgrade that times out, which the next upgrade must not undo."""
    shell(manual("Scale up", PAGE).replace("30m", "1s"), refusal="UPGRADE FAILED")
    shell(manual("Scale up", PAGE).replace("--set replicaCount=5", ""))
    assert len(_ready_pods("broker")) == 5
    _await_health()
    _follow("Scale down")


def stop() -> None:
    _follow("Stop and start")


def outage() -> None:
    """Stop a pod while another is down. It must outlast that one's absence."""
    shell(f"kubectl cordon $(kubectl get nodes -o name) && {KUBECTL} delete pod {NAME}-0")
    shell(f"{KUBECTL} delete pod {NAME}-2 --timeout 30s", refusal="timed out")
    shell("kubectl uncordon $(kubectl get nodes -o name)")


def encrypt() -> None:
    Path("encrypted.yaml").write_text(blocks(PAGE, "yaml")[1])
    _follow("Encrypt the data")
    assert shell(manual("Encrypt the data", PAGE, 1)).count("encrypted with key") == 3


def restore(load: Load) -> None:
    """Back up the load's messages, lose them, and get them back."""
    load.stop()
    _follow("Take a backup")
    shell(f"{CTL} purge_queue orders-0 && {CTL} delete_queue orders-1")
    _follow("Restore a backup")
    _await_health()


def single() -> None:
    commands = manual("Install", PAGE).replace(" mq ", " one ").strip()
    shell(f"{commands} --set replicaCount=1")
    load = Load("one-amqbroker")
    shell(f"{KUBECTL} delete pod one-amqbroker-0")
    load.longest_pause()
    load.account()
    shell(re.sub(r"\bmq\b", "one", manual("Remove a release", PAGE)))
    assert "one-amqbroker" not in shell(f"{KUBECTL} get pvc")
    shell(f"{KUBECTL} delete secret one-amqbroker-{{authorities,internal,clients,users}}")


def manifest() -> None:
    """Apply config/kubernetes.yaml over that of the last release. Its pods do not run."""
    _create_namespace("manifest")
    apply = "kubectl -n manifest apply --warnings-as-errors -f"
    release = RELEASE_COMMITS[LATEST_RELEASE]
    shell(f"git -C {ROOT} show {release}:config/kubernetes.yaml | {apply} -")
    assert "created" not in shell(f"{apply} config/kubernetes.yaml")
    wait_until(
        lambda: len(api("GET", "namespaces/manifest/pods")["items"]) == 6, "pods exist", WAIT_S, 1
    )
    api("DELETE", "namespaces/manifest")


def _prometheus(path: str) -> Document:
    with suppress(OSError), urlopen(f"http://127.0.0.1:9090/api/v1/{path}", timeout=30) as answer:
        return json.load(answer)["data"]
    return {}


def _check_alerts() -> None:
    """Require that none of the chart's alerts is firing or pending."""
    options = "--set prometheus.enabled=true -s templates/prometheus.yaml 2>/dev/null"
    _, rules = yaml.safe_load_all(shell(f"helm template mq config/chart -n {NAMESPACE} {options}"))
    (SITE / "rules").write_text(json.dumps(rules["spec"]))
    targets = [{"targets": [str(Listener(each, 15692)) for each in _ready_pods("broker")]}]
    config = {
        "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
        "rule_files": ["rules"],
        "scrape_configs": [{"job_name": f"{NAMESPACE}/{NAME}", "static_configs": targets}],
    }
    (SITE / "prometheus").write_text(json.dumps(config))
    command = f"""prometheus --config.file={SITE}/prometheus --web.listen-address=127.0.0.1:9090
        --storage.tsdb.path={mkdtemp(dir=SITE)} --log.level=error"""
    with subprocess.Popen(command.split()) as process:
        try:
            scraped = "query?query=sum_over_time(up[5m])>2"
            wait_until(lambda: len(_prometheus(scraped).get("result", ())) == 3, "scraped", 90, 1)
            wait_until(lambda: not _prometheus("alerts")["alerts"], "no alert remains", 90, 1)
        finally:
            print("alerts:", _prometheus("alerts").get("alerts"))
            process.kill()


_ALL: Final = (
    *(install, refusals, renew, upgrade, evict, delete_pods, volumes),
    *(outage, scale, stop, encrypt, single, manifest, restore),
)
STEPS: Final = {step.__name__: step for step in _ALL}


def run(names: list[str]) -> None:
    """Install the release if necessary, run the steps under load, and check the outcome."""
    FAULTS.unlink(missing_ok=True)
    print(f"installing; the logs are in {LOGS.resolve()}")
    install()
    load = Load(NAME)
    for name in [each for each in names if STEPS[each] not in (install, restore)]:
        started = time.monotonic()
        STEPS[name]()
        _await_health()
        pause_s = load.longest_pause()
        print(f"{name}: {time.monotonic() - started:.0f} s, longest pause {pause_s:.1f} s")
        assert pause_s < PAUSE_MAX_S or STEPS[name] in (delete_pods, stop, encrypt), (
            "a queue has halted"
        )
    if "restore" in names:
        restore(load)
    load.account()
    _check_alerts()
    _await_health()
