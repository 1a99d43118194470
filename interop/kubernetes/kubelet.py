"""A stand-in for the kubelets of all nodes, and for a volume provisioner.

It runs a pod's first container with its probes and preStop hook, and reports the pod's status.
"""

import os
import signal
import subprocess
import time
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from threading import Event, Thread
from typing import Final

from interop.kubernetes.control_plane import LOGS, SITE, Document, api
from interop.kubernetes.network import DOMAIN, NameServer
from interop.kubernetes.sandbox import Sandbox

# One line for each crash, failed hook or forced stop.
FAULTS: Final = LOGS / "faults.log"
VOLUME_SYNC_S: Final = 10
RESTART_DELAY_S: Final = 10


class Pod(Thread):
    def __init__(self, path: str, document: Document) -> None:
        super().__init__(daemon=True)
        self.metadata, self.spec = document["metadata"], document["spec"]
        self.sandbox: Sandbox | None = None
        self.is_ready = False
        self.deleted = Event()
        self.grace_s = 0
        self._path, self._document, self._container = path, document, self.spec["containers"][0]
        self._restarts = 0
        self._log = (LOGS / "{namespace}.{name}.log".format_map(self.metadata)).open("a", 1)

    def run(self) -> None:
        while not self.deleted.is_set():
            try:
                self.sandbox = self.sandbox or Sandbox(self._document)
                command = self.sandbox.command()
            except (OSError, KeyError) as error:
                print(f"kubelet: waiting for {error}", file=self._log)
            else:
                self._run_container(command)
            self.deleted.wait(RESTART_DELAY_S)
        if self.sandbox:
            self.sandbox.remove()
        self._log.close()
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}
        with suppress(OSError):
            api("DELETE", self._path, options)

    def _run_container(self, command: list[str]) -> None:
        print(f"kubelet: starting at {time.strftime('%X')}", file=self._log)
        with subprocess.Popen(
            command, stdout=self._log, stderr=self._log, start_new_session=True
        ) as process:
            self._report(is_ready="readinessProbe" not in self._container)
            if fault := self._watch(process) or self._terminate(process):
                with FAULTS.open("a") as faults:
                    print(f"{self._path}: {fault}", file=faults)
                self._restarts += 1
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        self._report(is_ready=False)

    def _watch(self, process: subprocess.Popen[bytes]) -> str:
        """Run the probes until the pod is deleted, or return the container's fault."""
        probes = {key: value for key, value in self._container.items() if key.endswith("Probe")}
        failures, due = dict.fromkeys(probes, 0), {"volumes": 0.0}
        for kind, probe in probes.items():
            due[kind] = time.monotonic() + probe.get("initialDelaySeconds", 0)
        while not self.deleted.wait(0.5):
            if process.poll() is not None:
                return f"exited with {process.returncode}"
            now = time.monotonic()
            if now > due["volumes"]:
                due["volumes"] = now + VOLUME_SYNC_S
                with suppress(OSError):
                    self.sandbox.update_volumes()
            for kind in ["startupProbe"] if "startupProbe" in probes else probes:
                if now < due[kind]:
                    continue
                due[kind] = now + probes[kind]["periodSeconds"]
                passes = self._succeeds(probes[kind], probes[kind]["timeoutSeconds"])
                failures[kind] = 0 if passes else failures[kind] + 1
                has_failed = failures[kind] >= probes[kind]["failureThreshold"]
                if kind == "readinessProbe":
                    if has_failed if self.is_ready else passes:
                        self._report(is_ready=passes)
                elif has_failed:
                    return f"failed its {kind}"
                elif passes and kind == "startupProbe":
                    del probes[kind]
        return ""

    def _terminate(self, process: subprocess.Popen[bytes]) -> str:
        if not self.grace_s:
            return ""
        end = time.monotonic() + self.grace_s
        hook = self._container.get("lifecycle", {}).get("preStop")
        fault = "failed its preStop hook" if hook and not self._succeeds(hook, self.grace_s) else ""
        process.terminate()
        try:
            code = process.wait(max(end - time.monotonic(), 2))
        except subprocess.TimeoutExpired:
            return "outlasted its grace period"
        return f"stopped with {code}" if code else fault

    def _succeeds(self, action: Document, timeout_s: float) -> bool:
        with suppress(OSError, HTTPException, subprocess.TimeoutExpired):
            if "exec" in action:
                command = [*self.sandbox.exec, *action["exec"]["command"]]
                log = self._log
                return not subprocess.call(command, stdout=log, stderr=log, timeout=timeout_s)
            ports = {each["name"]: each["containerPort"] for each in self._container["ports"]}
            port = ports[action["httpGet"]["port"]]
            with closing(HTTPConnection(self.sandbox.address, port, timeout_s)) as connection:
                connection.request("GET", action["httpGet"]["path"])
                return connection.getresponse().status == HTTPStatus.OK
        return False

    def _report(self, *, is_ready: bool) -> None:
        self.is_ready, now = is_ready, time.strftime("%FT%TZ", time.gmtime())
        container = {key: self._container[key] for key in ("name", "image")}
        container |= {"ready": is_ready, "restartCount": self._restarts, "state": {"running": {}}}
        status = {
            "phase": "Running",
            "podIP": self.sandbox.address,
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
            "containerStatuses": [container],
        }
        patch = {"metadata": {"uid": self.metadata["uid"]}, "status": status}
        try:
            api("PATCH", f"{self._path}/status", patch)
        except OSError as error:
            print(f"kubelet: {error}", file=self._log)


def run() -> None:
    """Follow the API server forever."""
    names, pods = NameServer(), {}
    Thread(target=names.run, daemon=True).start()
    while True:
        # A failed request is repeated in the next round.
        with suppress(OSError):
            _sync_pods(pods)
            _publish_names(names, [pod for pod in pods.values() if pod.sandbox])
            _provision_volumes()
        time.sleep(1)


def _sync_pods(pods: dict[str, Pod]) -> None:
    for path in [path for path, pod in pods.items() if not pod.is_alive()]:
        del pods[path]
    listed = {each["metadata"]["uid"]: each for each in api("GET", "pods")["items"]}
    for document in listed.values():
        path = "namespaces/{namespace}/pods/{name}".format_map(document["metadata"])
        if path not in pods and "nodeName" in document["spec"]:
            pods[path] = Pod(path, document)
            pods[path].start()
    for pod in pods.values():
        document = listed.get(pod.metadata["uid"])
        grace_s = document["metadata"].get("deletionGracePeriodSeconds") if document else 0
        if grace_s is not None and not pod.deleted.is_set():
            pod.grace_s = grace_s
            pod.deleted.set()


def _publish_names(names: NameServer, pods: list[Pod]) -> None:
    hosts, services = {}, {}
    for service in api("GET", "services")["items"]:
        spec, metadata = service["spec"], service["metadata"]
        name = f"{metadata['name']}.{metadata['namespace']}.{DOMAIN}"
        selected = {
            pod.sandbox.host: pod.sandbox.address
            for pod in pods
            if pod.metadata["namespace"] == metadata["namespace"]
            and spec.get("selector", {}).items() <= pod.metadata.get("labels", {}).items()
            and (spec.get("publishNotReadyAddresses") or (pod.is_ready and not pod.grace_s))
        }
        services[name] = list(selected.values())
        hosts |= {host: selected[host] for host in selected if host.endswith(f".{name}")}
    names.pods, names.services = hosts, services


def _provision_volumes() -> None:
    for claim in api("GET", "persistentvolumeclaims")["items"]:
        if "volumeName" in claim["spec"]:
            continue
        name = claim["metadata"]["uid"]
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
            "hostPath": {"path": f"{SITE}/volumes/{name}"},
        }
        with suppress(OSError):
            api("POST", "persistentvolumes", {"metadata": {"name": name}, "spec": spec})
