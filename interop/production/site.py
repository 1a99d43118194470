"""Builds the test site: the machines' disks, a private network, SSH keys and the command `machine`.

The run has its own mount, PID and network namespaces, which act as the operator's machine. The
kernel therefore cleans up however the run ends, except for the machines' cgroups.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.promises.releases import LATEST_RELEASE, RELEASE_COMMITS, extract_package
from tests.support.documents import ROOT
from tests.support.polling import FailedError, wait_until

MACHINES: Final = Path("/run/machines")
HOME: Final = MACHINES / "operator"
PAGE: Final = ROOT / "docs" / "PRODUCTION.md"
OPERATOR_PAGES: Final = (
    "BACKUP", "CHANGING", "ENCRYPTION", "MAINTENANCE", "PRODUCTION", "RECOVERY", "SECURITY",
)  # fmt: skip

# The layer of the machines' disks that has the installed software. The operator shares it.
SOFTWARE: Final = MACHINES / "software"

_BIN: Final = Path(__file__).with_name("bin")
# The latest release and its dependencies, for the distribution's Python.
_RELEASE_WHEELS: Final = MACHINES / "release-wheels"
_SSH_CONFIG: Final = f"""\
User ops
IdentityFile {MACHINES}/key
IdentitiesOnly yes
BatchMode yes
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
ConnectTimeout 60
KexAlgorithms curve25519-sha256
"""
_PATH: Final = "/usr/local/bin:/usr/sbin:/usr/bin"
_OUTER_PID: Final = "PRODUCTION_OUTER_PID"


def shell(script: str, *, refusal: str = "", timeout_s: float = 600) -> str:
    """Run a script and return its output. It must succeed, or else fail with `refusal`."""
    done = subprocess.run(
        ["bash", "-ec", script],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=timeout_s,
    )
    if bool(done.returncode) != bool(refusal) or refusal not in done.stdout:
        raise FailedError(f"{script}\nexited with {done.returncode}:\n{done.stdout}")
    return done.stdout


def manual(heading: str, page: Path | None = None, index: int = 0) -> str:
    """Return a shell block of a section of a page, by default of one of the operator's pages."""
    pages = [page] if page else [PAGE.with_name(f"{name}.md") for name in OPERATOR_PAGES]
    section = "".join(each.read_text() for each in pages).partition(f"\n## {heading}\n")[2]
    found = re.findall(r"^```(\w*)\n(.*?)^```", section, re.M | re.S)
    return [text for language, text in found if not language][index]


def enter_namespaces() -> None:
    """Start this program again as the first process of new namespaces, unless it already is."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    if _OUTER_PID in os.environ:
        return
    os.environ[_OUTER_PID] = str(os.getpid())
    unshare = ["unshare", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
    try:
        for cgroup in _cgroups():
            cgroup.mkdir()
        sys.exit(subprocess.run([*unshare, sys.executable, *sys.orig_argv[1:]]).returncode)
    finally:
        wait_until(_remove_cgroups, "the machines' cgroups are removed", 60)


def _cgroups() -> list[Path]:
    """Return this run's cgroup in each hierarchy that systemd manages. They have no limits."""
    top = Path("/sys/fs/cgroup")
    hybrid = [top / name for name in ("systemd", "unified") if (top / name).is_dir()]
    return [each / f"amqbroker-production-{os.environ[_OUTER_PID]}" for each in hybrid or [top]]


def _remove_cgroups() -> bool:
    for cgroup in _cgroups():
        for path, _, _ in os.walk(cgroup, topdown=False):
            with suppress(OSError):
                os.rmdir(path)
    return not any(each.exists() for each in _cgroups())


def entry_command() -> str:
    """Return the prefix with which an outside process runs a command on the operator's machine."""
    target = f"$(pgrep -P $(pgrep -P {os.environ[_OUTER_PID]}))"
    return f"nsenter --target {target} --net --mount --pid env -C {HOME} PATH={_PATH}"


def build(wheel: Path | None, template: Path) -> None:
    """Install a wheel, by default an interpreted one of the checkout, and leave the network."""
    os.umask(0o022)
    # The first line of each block installs system packages.
    packages, _, installation = manual("Install the software").partition(" &&\n")
    template = template.absolute()
    template.mkdir(parents=True, exist_ok=True)
    shell(
        shlex.join(["unshare", "--mount", f"{_BIN}/template", str(template), packages]),
        timeout_s=1800,
    )
    MACHINES.mkdir(exist_ok=True)
    shell(f"""
        mount -t tmpfs -o mode=755 machines {MACHINES} && cd {MACHINES}
        mkdir -p {HOME} template {SOFTWARE}/etc/ssh && mount --bind -o ro '{template}' template
        ssh-keygen -q -t ed25519 -N '' -f key && cp key.pub {SOFTWARE}/etc/ssh/operator.pub
    """)
    for path in (Path("/opt"), Path("/usr/local/bin")):
        upper, work = SOFTWARE / path.relative_to("/"), MACHINES / f"{path.name}-work"
        options = f"lowerdir={path},upperdir={upper},workdir={work}"
        shell(f"mkdir -p {upper} {work} && mount -t overlay -o {options} software {path}")
    files = "git ls-files -z --cached --others --exclude-standard amqbroker config"
    files += " | tar -c --null -T - pyproject.toml setup.py README.md LICENSE"
    wheel = wheel.absolute() if wheel else _build_wheel("source", files)
    release = _build_wheel("release", f"git archive {RELEASE_COMMITS[LATEST_RELEASE]}")
    shell(f"""'{sys.executable}' -m pip --python /usr/bin/python3 wheel -q -w {_RELEASE_WHEELS} \\
        '{release}[fast]'""")
    os.chdir(HOME)
    shell(manual("Install Python"))
    os.environ["PATH"] = _PATH
    building = manual("Build the software").split("\n", 1)[1]
    # The services' user cannot cache bytecode.
    commands = building.replace("git+<GIT-URL>", wheel.as_uri()) + installation
    shell(f"umask 077; export PIP_COMPILE=1\n{commands}")
    # Do not write through a link that leads out of the overlay.
    Path("/usr/local/bin/machine").unlink(missing_ok=True)
    shutil.copy(_BIN / "machine", "/usr/local/bin")
    os.unshare(os.CLONE_NEWNET)
    hosts = "".join(f"10.79.0.{number} mq{number}\n" for number in range(1, 10))
    (MACHINES / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
    (MACHINES / "ssh_config").write_text(_SSH_CONFIG)
    (MACHINES / "cgroups").write_text("".join(f"{each}\n" for each in _cgroups()))
    shell(f"""
        mount --bind {MACHINES}/hosts /etc/hosts
        mount --bind {MACHINES}/ssh_config /etc/ssh/ssh_config
        ip link set lo up
        ip link add switch address 02:00:00:00:00:fa type bridge
        ip addr add 10.79.0.250/24 dev switch
        ip link set switch up
    """)


def install_release(version: str) -> str:
    """Install an earlier release beside the current one, and return its command.

    Only the machines that boot afterwards have it.
    """
    python = Path("/opt", version, "bin/python")
    shell(f"python3.14 -m venv --without-pip {python.parents[1]}")
    (packages,) = python.parents[1].glob("lib/*/site-packages")
    extract_package(version, packages)
    shell(f"echo /opt/amqbroker/lib/*/site-packages > {packages}/dependencies.pth")
    shell(f"{python} -m compileall -q {packages}")
    return f"{python} -P -m amqbroker"


def downgrade(machines: str) -> None:
    """Replace these machines' /opt/amqbroker with the latest release on their own Python."""
    commands = f"""tar -x && umask 022 && /usr/bin/python3 -m venv --clear /opt/amqbroker &&
        /opt/amqbroker/bin/pip install --no-index {_RELEASE_WHEELS.name}/*.whl"""
    for machine in machines.split():
        shell(f"tar -c -C {MACHINES} {_RELEASE_WHEELS.name} | ssh root@{machine} '{commands}'")


def _build_wheel(name: str, archive: str) -> Path:
    """Build an interpreted wheel from the tar archive that a command writes."""
    source = MACHINES / name
    shell(f"""
        mkdir {source} && cd '{ROOT}' && {archive} | tar -x -C {source}
        AMQBROKER_PURE=1 '{sys.executable}' -m pip wheel --no-deps --no-build-isolation \\
            -w {source} {source}
    """)
    return next(source.glob("*.whl"))
