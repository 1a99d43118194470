"""Test `amqbroker rabbitmqctl` with Puppet's RabbitMQ module.

`manifest.pp` sets up a broker, and `later.pp` changes or removes most of that setup. Each is
applied twice: the first run must change everything, and the second nothing. Puppet and the module
come from Debian's packages.

The module calls /usr/bin/rabbitmqadmin with a configuration in /etc/rabbitmq. The run therefore
gets a private copy of that directory, and a network namespace in which the broker uses its default
ports.
"""

import argparse
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from interop import broker
from interop.rabbitmqctl.scripts import write_scripts

MANIFESTS: Final = ("manifest.pp", "later.pp")
MODULES: Final = Path("/usr/share/puppet/modules")
ADMIN: Final = Path("/usr/bin/rabbitmqadmin")
SETTINGS: Final = Path("/etc/rabbitmq/rabbitmqadmin.conf")
PACKAGES: Final = "puppet-module-puppetlabs-rabbitmq rabbitmq-server"

ALONE: Final = ("unshare", "--map-root-user", "--net", "--mount")
INSIDE: Final = "inside"

# With --detailed-exitcodes.
UNCHANGED: Final = 0
CHANGED: Final = 2


def main() -> int:
    """Exit code 0 if Puppet does what it is told to, or is not here; 1 if not."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--require", action="store_true", help="fail if Puppet cannot run here")
    parser.add_argument(INSIDE, nargs="?", choices=[INSIDE], help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        return apply_all()
    if obstacle := find_obstacle():
        print(f"Puppet: skipped: {obstacle}")
        return int(options.require)
    os.execvp(ALONE[0], [*ALONE, sys.executable, "-m", "interop.puppet", INSIDE])


def find_obstacle() -> str:
    """Why Puppet cannot run here, if it cannot."""
    if not (shutil.which("puppet") and (MODULES / "rabbitmq").is_dir() and ADMIN.exists()):
        return f"it is not installed: apt-get install {PACKAGES}"
    if subprocess.run([*ALONE, "true"], stderr=subprocess.DEVNULL, check=False).returncode:
        return "namespaces are not allowed here"
    return ""


def apply_all() -> int:
    """Apply each manifest twice; exit code 1 if one does not do what it should."""
    run("ip", "link", "set", "lo", "up")
    run("mount", "-t", "tmpfs", "tmpfs", str(SETTINGS.parent))
    # Puppet's module writes this file when it installs RabbitMQ.
    SETTINGS.write_text("[default]\nport = 15672\n")
    with TemporaryDirectory(prefix="puppet-") as name, broker.started() as running:
        folder = Path(name)
        write_scripts(folder / "bin", running.data_dir)
        return int(not all(apply_twice(folder, each) for each in MANIFESTS))


def apply_twice(folder: Path, manifest: str) -> bool:
    """Apply a manifest twice, and say whether only the first time changed something."""
    for expected in (CHANGED, UNCHANGED):
        done = apply(folder, manifest)
        changes = done.stdout.count("Notice: /Stage")
        print(f"Puppet: {manifest}: {changes} changes", flush=True)
        if done.returncode != expected:
            print(f"exit code {done.returncode}, not {expected}\n{done.stdout}")
            return False
    return True


def apply(folder: Path, manifest: str) -> subprocess.CompletedProcess[str]:
    """Let Puppet carry out a manifest."""
    folders = ("confdir", "vardir", "logdir", "publicdir", "rundir", "ssldir")
    return subprocess.run(
        [
            *("puppet", "apply", "--detailed-exitcodes", "--color=false"),
            *(f"--{each}={folder / each}" for each in folders),
            # The only user in the run's namespaces.
            *("--user", "root", "--group", "root"),
            # It knows nothing about this machine, as the manifests need nothing. Otherwise it asks
            # the metadata service of a cloud.
            *("--facts_terminus", "memory", "--modulepath", str(MODULES)),
            str(Path(__file__).with_name(manifest)),
        ],
        env={
            **os.environ,
            "PATH": f"{folder / 'bin'}:{os.environ['PATH']}",
            "PYTHONPATH": str(Path(__file__).parents[2]),
        },
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=200,
        check=False,
    )


def run(*command: str) -> None:
    """Run a command that must succeed."""
    subprocess.run(command, check=True, timeout=10)


if __name__ == "__main__":
    sys.exit(main())
