"""Test config/Containerfile without a container engine, by running its steps in Debian chroots.

Requires root. debootstrap creates the chroots, which inherit the host's apt and pip settings and so
use the same package sources. The image's command then runs in a private network namespace, with the
checks of compose_files.py. The image must have CA certificates of its own.
"""

from __future__ import annotations

import copy
import ctypes
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
FILE = ROOT / "config" / "Containerfile"
# Host files that configure apt and pip.
SETTINGS = (
    *("/etc/apt/apt.conf.d", "/etc/apt/auth.conf.d", "/etc/apt/keyrings", "/etc/apt/preferences.d"),
    *("/etc/apt/sources.list", "/etc/apt/sources.list.d", "/usr/share/keyrings"),
    *("/etc/hosts", "/etc/resolv.conf", "/etc/pip.conf", "/etc/xdg/pip", "/root/.config/pip"),
    *("/root/.netrc", "/root/.pip"),
)
# The host's CA certificates, and their path in the chroots, where only apt and pip use them.
HOST_CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"
BUILD_CERTIFICATES = "/etc/build-certificates.crt"
CERTIFICATES_CHECK = "import ssl; assert ssl.create_default_context().get_ca_certs(), 'no CAs'"
# Prefixes of the host's environment variables that apply inside the chroots.
VARIABLES = ("PIP_", "AMQBROKER_COMPILE_ONLY", "AMQBROKER_OPT_LEVEL")
# Debian's RabbitMQ, which takes over its volume at every start as the official image does.
ORIGINAL = r"""
FROM debian AS original
RUN printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d \
    && apt-get update && apt-get install -y --no-install-recommends rabbitmq-server \
    && echo '[rabbitmq_management].' >/etc/rabbitmq/enabled_plugins \
    && cd /usr/local/bin && printf '%s\n' '#!/bin/sh' 'chown -R rabbitmq /var/lib/rabbitmq' \
        'exec setpriv --reuid rabbitmq "$@"' >docker-entrypoint.sh && chmod +x docker-entrypoint.sh
ENV PATH=/usr/lib/rabbitmq/bin:$PATH HOME=/var/lib/rabbitmq LANG=C.UTF-8 RABBITMQ_LOGS=-
ENV RABBITMQ_NODENAME=rabbit@localhost RUNNING_UNDER_SYSTEMD=true "ERL_FLAGS=+S 1 +sbwt none"
CMD ["docker-entrypoint.sh", "rabbitmq-server"]
"""
# The unshare(2) flag for a new network namespace.
CLONE_NEWNET = 0x40000000


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True)


def pip_directories() -> list[Path]:
    """Return the local directories that pip installs from.

    For a `simple` index this is its parent, which also holds the package files.
    """
    command = [sys.executable, "-m", "pip", "config", "list"]
    listed = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    paths = [Path(word.removeprefix("file://")) for word in re.split(r"[\s'=]+", listed)]
    directories = {path for path in paths if path.is_absolute() and path.is_dir()}
    return sorted(path.parent if path.name == "simple" else path for path in directories)


class Stage:
    """A build stage: a FROM instruction and the instructions after it."""

    def __init__(self, base: Path, root: Path) -> None:
        run("cp", "-a", "--reflink=auto", base, root)
        run("mount", "-t", "proc", "proc", root / "proc")
        run("mount", "--bind", "/dev", root / "dev")
        for directory in pip_directories():
            inside = root / directory.relative_to("/")
            inside.mkdir(parents=True, exist_ok=True)
            run("mount", "--bind", directory, inside)
        self.root = root
        self.environment = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        self.workdir = "/"
        self.user = "root"
        self.entrypoint: list[str] = []
        self.arguments: list[str] = []
        self.health_check: list[str] = []
        self.volumes: list[str] = []

    def derive(self, root: Path) -> Stage:
        """Return a new stage that starts from this one."""
        # A bind mount shows the files without the mounts among them.
        files = Path(tempfile.mkdtemp(dir=root.parent))
        run("mount", "--bind", self.root, files)
        stage = copy.deepcopy(self)
        stage.root = Stage(files, root).root
        return stage

    def inside(self, command: list[str], user: str = "root") -> list[str]:
        """Return the host command that runs `command` in this stage's chroot."""
        variables = {"HOME": "/root" if user == "root" else "/", **self.environment}
        variables |= {name: os.environ[name] for name in os.environ if name.startswith(VARIABLES)}
        # The image's user cannot write bytecode, so pip must do that.
        variables.pop("PIP_COMPILE", None)
        variables["PIP_CERT"] = BUILD_CERTIFICATES
        assignments = [f"{name}={value}" for name, value in variables.items()]
        in_workdir = ["sh", "-c", 'cd "$0" && exec "$@"', self.workdir, *command]
        return [
            "chroot",
            f"--userspec={user}",
            str(self.root),
            "env",
            "-i",
            *assignments,
            *in_workdir,
        ]

    def path(self, name: str) -> Path:
        """Return the host path of a path in this stage."""
        return self.root / os.path.join(self.workdir, name).lstrip("/")

    def copy(self, source: Path, names: list[str]) -> None:
        """Implement COPY. The last name is the target; a directory contributes its contents."""
        *sources, target = names
        for name in sources:
            found = source / name.lstrip("/")
            to = self.path(target)
            if found.is_dir():
                shutil.copytree(found, to, symlinks=True, dirs_exist_ok=True)
            else:
                to.mkdir(parents=True, exist_ok=True)
                shutil.copy2(found, to)


def steps(text: str) -> list[tuple[str, str]]:
    """Parse a Containerfile into (instruction, arguments) pairs."""
    lines = [line for line in text.splitlines() if not line.startswith("#")]
    joined = re.sub(r"\\\n\s*", "", "\n".join(lines))
    found = [line.partition(" ") for line in joined.splitlines() if line.strip()]
    return [(instruction, rest.strip()) for instruction, _, rest in found]


def build(base: Path, directory: Path) -> dict[str, Stage]:
    """Run all instructions and return the stages by name. The unnamed one is `image`."""
    stages: dict[str, Stage] = {}
    stage: Stage | None = None
    for instruction, rest in steps(FILE.read_text() + ORIGINAL):
        print(f"--- {instruction} {rest}", flush=True)
        if instruction == "FROM":
            name = rest.partition(" AS ")[2] or "image"
            parent, root = stages.get(rest.split()[0]), directory / name
            stage = stages[name] = parent.derive(root) if parent else Stage(base, root)
            continue
        assert stage is not None, instruction
        words = shlex.split(rest)
        if instruction == "RUN":
            run(*stage.inside(["sh", "-ec", rest]))
        elif instruction == "COPY":
            source = ROOT
            if words[0].startswith("--from="):
                source = stages[words.pop(0).partition("=")[2]].root
            stage.copy(source, words)
        elif instruction == "WORKDIR":
            stage.workdir = rest
            stage.path("").mkdir(parents=True, exist_ok=True)
        elif instruction == "ENV":
            for word in words:
                name, _, value = word.partition("=")
                stage.environment[name] = value.replace("$PATH", stage.environment["PATH"])
        elif instruction == "USER":
            stage.user = rest
        elif instruction == "HEALTHCHECK":
            stage.health_check = json.loads(rest.partition("CMD ")[2])
        elif instruction == "ENTRYPOINT":
            stage.entrypoint = json.loads(rest)
        elif instruction == "CMD":
            stage.arguments = json.loads(rest)
        elif instruction == "VOLUME":
            stage.volumes += words
        elif instruction not in {"EXPOSE", "LABEL"}:
            raise SystemExit(f"{FILE}: unsupported instruction {instruction}")
    return stages


def smoke_test(stages: dict[str, Stage]) -> None:
    """Check the image's certificates, and run its command in a new network namespace."""
    image = stages["image"]
    client = image.root.parent / "client"
    run(sys.executable, "-m", "pip", "install", "-q", "--target", client, "pika", "PyYAML")
    sys.path += [str(client), str(ROOT)]
    from compose_files import replay

    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise SystemExit("cannot create a network namespace")
    run("ip", "link", "set", "lo", "up")
    run(*image.inside(["python3", "-c", CERTIFICATES_CHECK], image.user))
    replay(image, stages["rabbitmq"], stages["original"])


def main() -> None:
    if "--unshared" not in sys.argv:
        # Re-execute in new namespaces, so that mounts and processes are cleaned up on exit.
        unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        os.execvp(unshare[0], [*unshare, sys.executable, __file__, "--unshared"])
    with tempfile.TemporaryDirectory(prefix="amqbroker-container-") as name:
        directory = Path(name)
        base = directory / "debian"
        run("debootstrap", "--variant=minbase", "bookworm", base)
        for setting in map(Path, SETTINGS):
            target = base / setting.relative_to("/")
            if setting.is_dir():
                shutil.copytree(setting, target, symlinks=True, dirs_exist_ok=True)
            elif setting.is_file():
                target.parent.mkdir(parents=True, exist_ok=True)
                target.unlink(missing_ok=True)
                shutil.copyfile(setting, target)
        shutil.copyfile(HOST_CERTIFICATES, base / BUILD_CERTIFICATES.lstrip("/"))
        apt_setting = f'Acquire::https::CaInfo "{BUILD_CERTIFICATES}";\n'
        (base / "etc/apt/apt.conf.d/zz-certificates").write_text(apt_setting)
        try:
            smoke_test(build(base, directory))
        finally:
            mounts = Path("/proc/self/mounts").read_text().splitlines()
            ours = [line.split()[1] for line in mounts if line.split()[1].startswith(name)]
            run("umount", "--lazy", *ours)


if __name__ == "__main__":
    main()
