"""Gives a pod its namespaces, address, root directory, volumes and environment.

An image consists of this machine's software, and the ENV and ENTRYPOINT of config/Containerfile.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from base64 import b64decode
from itertools import cycle
from pathlib import Path
from typing import Final

from interop.kubernetes.control_plane import SITE, Document, api
from interop.kubernetes.network import DOMAIN, MASK, PREFIX, resolver
from interop.production.site import shell
from tests.support.documents import ROOT

*_, _ZOOKEEPER, _COMMON, _, _LAST = (ROOT / "config/Containerfile").read_text().split("\nFROM ")
_IMAGES: Final = {"amqbroker-zookeeper": _ZOOKEEPER, "amqbroker": _COMMON + _LAST}
# The user of a pod that names none, as OpenShift would assign it.
_ASSIGNED_ID: Final = 1_000_730_000
_numbers = cycle(range(2, 255))


def read_data(namespace: str, kind: str, name: str) -> dict[str, str]:
    """Return the contents of one of the `secrets` or `configmaps`."""
    data = api("GET", f"namespaces/{namespace}/{kind}/{name}")["data"]
    return {key: b64decode(data[key]).decode() for key in data} if kind == "secrets" else data


class Sandbox:
    def __init__(self, pod: Document) -> None:
        """Raise OSError or KeyError if something is missing, such as a Secret or the image."""
        self._metadata, self._spec = pod["metadata"], pod["spec"]
        self._name, self._namespace = self._metadata["name"], self._metadata["namespace"]
        self._container = container = self._spec["containers"][0]
        self._image = _IMAGES[container["image"].rpartition("/")[2].partition(":")[0]]
        self._group = self._spec["securityContext"].get("fsGroup", _ASSIGNED_ID)
        self._directory = SITE / "pods" / f"{self._namespace}.{self._name}"
        self._contents: dict[Path, dict[str, str]] = {}
        self._environment()
        self.update_volumes()
        self._number = next(_numbers)
        self.address = f"{PREFIX}{self._number}"
        self.host = f"{self._name}.{self._spec.get('subdomain')}.{self._namespace}.{DOMAIN}"
        self.exec = ["sh", str(self._directory / "exec")]
        self._holder = subprocess.Popen(
            ["unshare", "-nmu", "sh", "-ec", f"{self._root_script()}\necho; exec cat"],
            cwd=self._directory,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout.readline(), "cannot create the pod's root directory"
        shell(f"""
            ip link add pod{self._number} type veth peer name eth0 netns {self._holder.pid}
            ip link set pod{self._number} master pods up
            nsenter -n -t {self._holder.pid} sh -ec 'ip link set lo up
                ip addr add {self.address}{MASK} dev eth0; ip link set eth0 up'
        """)

    def command(self) -> list[str]:
        """Read the environment for a new container, and return the command that starts it."""
        context, container = self._spec["securityContext"], self._container
        user = f"{context.get('runAsUser', _ASSIGNED_ID)}:{context.get('runAsGroup', 0)}"
        variables = shlex.join(f"{name}={value}" for name, value in self._environment().items())
        (self._directory / "exec").write_text(
            f"exec nsenter -n -m -u -t {self._holder.pid} chroot --userspec={user} "
            f'--groups={self._group} {self._directory}/root env -i {variables} "$@"\n'
        )
        entrypoint = json.loads(re.findall(r"^ENTRYPOINT (.*)", self._image, re.M)[0])
        return [*self.exec, *container.get("command", entrypoint), *container.get("args", ())]

    def remove(self) -> None:
        shell(f"ip link del pod{self._number}")
        self._holder.communicate()
        # The mounts exist only in the pod's namespace.
        shutil.rmtree(self._directory)

    def _environment(self) -> dict[str, str]:
        found: dict[str, str] = {}
        for item in self._container.get("env", ()):
            source = item.get("valueFrom", {})
            if secret := source.get("secretKeyRef"):
                value = read_data(self._namespace, "secrets", secret["name"])[secret["key"]]
            elif source:
                value = self._field(source)
            else:
                value = re.sub(
                    r"\$(\$)|\$\((\w+)\)",
                    lambda match: match[1] or found.get(match[2], match[0]),
                    item.get("value", ""),
                )
            found[item["name"]] = value
        image = dict(re.findall(r"(AMQBROKER_\w+)=(\S+)", self._image))
        return {"PATH": "/usr/local/bin:/usr/bin", "HOME": "/"} | image | found

    def _field(self, source: Document) -> str:
        """Return a value of the downward API."""
        field, *key = re.findall(r"[^][']+", source["fieldRef"]["fieldPath"])
        value = self._metadata[field.removeprefix("metadata.")]
        return value.get(key[0], "") if key else value

    def update_volumes(self) -> None:
        """Write the volumes from the API. As in the kubelet, one link switches all files."""
        for volume in self._spec["volumes"]:
            if source := volume.get("secret"):
                data = read_data(self._namespace, "secrets", source["secretName"])
            elif source := volume.get("configMap"):
                data = read_data(self._namespace, "configmaps", source["name"])
            elif source := volume.get("downwardAPI"):
                data = {item["path"]: self._field(item) for item in source["items"]}
            else:
                continue
            directory = self._directory / "volumes" / volume["name"]
            if self._contents.get(directory) == data:
                continue
            self._contents[directory] = data
            version = directory / f"..{time.time_ns()}"
            version.mkdir(parents=True)
            for key, text in data.items():
                (version / key).touch(source["defaultMode"])
                (version / key).write_text(text)
                os.chown(version / key, 0, self._group)
                if not (directory / key).is_symlink():
                    (directory / key).symlink_to(f"..data/{key}")
            (directory / "..new").symlink_to(version.name)
            (directory / "..new").replace(directory / "..data")

    def _root_script(self) -> str:
        self._directory.mkdir(parents=True, exist_ok=True)
        script = f"""
            bind() {{ mkdir -p "root$2"; mount --bind -o "$3" "$1" "root$2"; }}
            hostname {self._name}
            mkdir root; mount -t tmpfs -o mode=755 root root
            for name in etc usr; do
                mkdir $name $name-work root/$name
                options=lowerdir=/$name,upperdir=$name,workdir=$name-work
                mount -t overlay -o $options image root/$name
            done
            for name in bin lib lib64 sbin; do ln -s usr/$name root/$name; done
            for name in dev proc sys; do mkdir root/$name; mount --rbind /$name root/$name; done
            mount -t tmpfs shm root/dev/shm
            rm -f root/etc/hosts root/etc/resolv.conf
            echo '127.0.0.1 localhost\n{self.address} {self.host} {self._name}' >root/etc/hosts
            echo '{resolver(self._namespace)}' >root/etc/resolv.conf
            mkdir root/opt; ln -s '{sys.prefix}' root/opt/amqbroker
            for name in amqbroker docker-entrypoint.sh rabbitmqctl; do
                ln -sf '{ROOT}/config/image-command.sh' root/usr/local/bin/$name
            done
        """
        volumes = {each["name"]: each for each in self._spec["volumes"]}
        for mount in self._container["volumeMounts"]:
            source, mode = f"volumes/{mount['name']}", "ro"
            if claim := volumes[mount["name"]].get("persistentVolumeClaim"):
                path = f"namespaces/{self._namespace}/persistentvolumeclaims/{claim['claimName']}"
                source = f"{SITE}/volumes/{api('GET', path)['spec']['volumeName']}"
                script += f"mkdir -p {source}/lost+found\n"
            script += f"mkdir -p {source}\n"
            if claim or "emptyDir" in volumes[mount["name"]]:
                mode = "rw"
                script += f"chgrp -R {self._group} {source}; chmod -R g+rwX {source}\n"
                script += f"find {source} -type d -exec chmod g+s {{}} +\n"
            script += f"bind {source} {mount['mountPath']} {mode}\n"
        for path in sorted({str(ROOT), sys.prefix, sys.base_prefix}):
            if not path.startswith("/usr"):
                script += f"bind '{path}' '{path}' ro\n"
        return script + "mount -o remount,bind,ro root"
