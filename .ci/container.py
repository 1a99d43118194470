"""Build config/Containerfile with podman, and check the images with compose_files.py.

    container.py                          build and check, in a temporary directory
    container.py DIRECTORY [COMMAND...]   keep the images there; run COMMAND instead of the checks

Requires root, and docker-compose and micromamba on the PATH. No registry is needed, because a
minimal Debian with conda-forge's Python stands in for the base image. The engine has its own
storage and namespaces, and no setting of the host changes.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BASE = "docker.io/library/python:3.14-slim-bookworm"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
TARGETS = {"amqbroker": "", "amqbroker-rabbitmq": "rabbitmq", "amqbroker-zookeeper": "zookeeper"}
# crun refuses hybrid cgroups, and podman's default limits can exceed those of the host.
ENGINE = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "{0}/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
"""
STORAGE = '[storage]\ndriver = "overlay"\ngraphroot = "{0}/storage"\nrunroot = "/run/storage"\n'
# Debian's RabbitMQ, which takes over its volume at every start as the official image does.
ORIGINAL = rf"""
FROM {BASE}
RUN printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d \
    && apt-get update && apt-get install -y --no-install-recommends rabbitmq-server \
    && echo '[rabbitmq_management].' >/etc/rabbitmq/enabled_plugins \
    && echo 'loopback_users.guest = false' >/etc/rabbitmq/rabbitmq.conf \
    && cd /usr/local/bin && printf '%s\n' '#!/bin/sh' 'chown -R rabbitmq /var/lib/rabbitmq' \
        'exec setpriv --reuid rabbitmq "$@"' >docker-entrypoint.sh && chmod +x docker-entrypoint.sh
ENV PATH=/usr/lib/rabbitmq/bin:$PATH HOME=/var/lib/rabbitmq LANG=C.UTF-8 RABBITMQ_LOGS=-
ENV RUNNING_UNDER_SYSTEMD=true ERL_FLAGS="+S 1 +sbwt none"
VOLUME /var/lib/rabbitmq
CMD ["docker-entrypoint.sh", "rabbitmq-server"]
"""


def run(*command: str | Path, **options: object) -> None:
    subprocess.run(command, check=True, text=True, **options)


def configure(directory: Path) -> None:
    """Give podman its own settings and state. Its locks are in /dev/shm."""
    shutil.copyfile("/etc/resolv.conf", directory / "resolv.conf")
    resolver = Path("/etc/resolv.conf").resolve()
    for path in ("/run", "/dev/shm"):
        run("mount", "-t", "tmpfs", "podman", path)
    if resolver.is_relative_to("/run"):
        run("install", "-D", directory / "resolv.conf", resolver)
    for variable, text in (("CONTAINERS_CONF", ENGINE), ("CONTAINERS_STORAGE_CONF", STORAGE)):
        file = directory / variable.lower()
        file.write_text(text.format(directory))
        os.environ[variable] = str(file)


def import_base(directory: Path) -> None:
    """Create the base image, with the host's options for apt."""
    root = directory / "base"
    if not root.exists():
        run("debootstrap", "--variant=minbase", "bookworm", root)
    run(
        *("micromamba", "create", "-y", "-q", "--override-channels", "-c", "conda-forge"),
        *("-p", root / "opt/python", "--relocate-prefix", "/opt/python", "python=3.14"),
    )
    # The real image has no bytecode.
    for cache in list(root.glob("opt/python/lib/python3.14/**/__pycache__")):
        shutil.rmtree(cache)
    for name in ("pip", "python", "python3", "python3.14"):
        (root / "usr/local/bin" / name).symlink_to(f"/opt/python/bin/{name}")
    shutil.copytree("/etc/apt/apt.conf.d", root / "etc/apt/apt.conf.d", dirs_exist_ok=True)
    (root / "etc/dpkg/dpkg.cfg.d/unsafe-io").write_text("force-unsafe-io\n")
    omitted = ("dev", "usr/share/doc", "usr/share/locale", "var/cache/apt", "var/lib/apt/lists")
    archive = directory / "base.tar"
    run("tar", "-cf", archive, *(f"--exclude=./{each}/*" for each in omitted), "-C", root, ".")
    run("podman", "import", "-q", "-c", f"ENV PATH={PATH}", archive, BASE)
    archive.unlink()
    shutil.rmtree(root)


def build(name: str, context: Path, *options: str, recipe: str | None = None) -> None:
    """Build an image. pip gets the host's index and certificates, and compiles one module."""
    print(f"--- building {name}", flush=True)
    command = [sys.executable, "-m", "pip", "config", "get", "global.index-url"]
    index = subprocess.run(command, capture_output=True, text=True).stdout.strip()
    index = os.environ.get("PIP_INDEX_URL", index)
    with tempfile.NamedTemporaryFile("w") as settings:
        print("[global]\ncert = /etc/pip.crt", index and f"\nindex-url = {index}", file=settings)
        settings.flush()
        run(
            *("podman", "build", "--pull-never", "--layers", "--format=docker", "--network=host"),
            *("-v", "/etc/ssl/certs/ca-certificates.crt:/etc/pip.crt:ro"),
            *("-v", f"{settings.name}:/etc/pip.conf:ro"),
            *("--build-arg", "AMQBROKER_COMPILE_ONLY=errors.py", "-t", name, *options),
            *("-f", "-" if recipe else context / "config/Containerfile", context),
            input=recipe,
        )


def build_all(directory: Path) -> None:
    """Build the images from a copy with the permissions of a strict umask."""
    if subprocess.run(["podman", "image", "exists", BASE]).returncode:
        import_base(directory)
    with tempfile.TemporaryDirectory() as name:
        # Git for Windows converts line ends, and writes a link as a file that holds its target.
        windows = ["-c", "core.autocrlf=true", "-c", "core.symlinks=false"]
        checkout = ["checkout-index", "--all", f"--prefix={name}/"]
        run("git", "-C", ROOT, *windows, *checkout, umask=0o077)
        for image, target in TARGETS.items():
            build(image, Path(name), f"--target={target}")
        build("debian-rabbitmq", Path(name), recipe=ORIGINAL)
    run("podman", "images", "--filter=dangling=false")


def run_health_checks() -> None:
    """Check the starting containers. Podman leaves that to timers of systemd."""
    while True:
        command = ["podman", "ps", "-q", "--filter=health=starting"]
        for name in subprocess.run(command, capture_output=True, text=True).stdout.split():
            subprocess.run(["podman", "healthcheck", "run", name], capture_output=True)
        time.sleep(3)  # The interval of the checks, each of which starts a process.


def serve(command: list[str]) -> int:
    """Run a command in a new network namespace, with Docker's API. Then remove its containers."""
    os.unshare(os.CLONE_NEWNET)
    run("ip", "link", "set", "lo", "up")
    socket = Path("/run/podman.sock")
    os.environ |= {
        "DOCKER_HOST": f"unix://{socket}",
        "DOCKER_BUILDKIT": "0",
        "TESTCONTAINERS_RYUK_DISABLED": "true",
        "TESTCONTAINERS_HOST_OVERRIDE": "127.0.0.1",
        "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
    }
    # Without systemd, it logs errors for each container. Its clients get the real ones.
    words = ["podman", "system", "service", "-t0", f"unix://{socket}"]
    service = subprocess.Popen(words, stderr=subprocess.DEVNULL)
    try:
        # The service gives no other sign that it listens.
        while not socket.exists() and service.poll() is None:
            time.sleep(0.1)
        threading.Thread(target=run_health_checks, daemon=True).start()
        return subprocess.call(command)
    finally:
        for step in ("rm -af -t0", "volume rm -af", "network prune -f"):
            subprocess.run(["podman", *step.split()], capture_output=True)
        service.terminate()


def main(arguments: list[str]) -> int:
    unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if not arguments:
        with tempfile.TemporaryDirectory(prefix="amqbroker-container-") as name:
            return subprocess.call([sys.executable, __file__, name])
    if arguments[0] != "--unshared":
        # The namespaces end all processes and mounts on exit. The shell reaps orphans.
        inner = ["sh", "-c", '"$@"; exit', "-", sys.executable, __file__, "--unshared"]
        code = subprocess.call([*unshare, *inner, *arguments])
        # Cgroups outlast the namespaces. Those that are in use cannot be removed.
        subprocess.run(["bash", "-c", "rmdir /sys/fs/cgroup/{,*/}libpod_parent/{*/,} 2>&-"])
        return code
    directory, command = Path(arguments[1]).resolve(), arguments[2:]
    directory.mkdir(exist_ok=True)
    configure(directory)
    if not command:
        build_all(directory)
    return serve(command or [sys.executable, str(ROOT / ".ci/compose_files.py")])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
