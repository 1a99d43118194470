"""Test `amqbroker rabbitmqctl` with Ansible's RabbitMQ modules.

Applies `playbook.yaml` twice to a private broker. The first run must change everything, and the
second nothing. The modules are from the community.rabbitmq collection in the PyPI package
`ansible`, which is downloaded if it is not installed.
"""

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from zipfile import ZipFile

from interop import broker
from interop.rabbitmqctl.scripts import write_scripts

PLAYBOOK: Final = Path(__file__).with_name("playbook.yaml")
COLLECTION: Final = "ansible_collections/community/rabbitmq/"
RECAP: Final = re.compile(r"ok=(\d+)\s+changed=(\d+)\s+unreachable=0\s+failed=0")


def main() -> int:
    """Exit code 0 if Ansible finds what it wants; 1 if not."""
    argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    ).parse_args()
    with TemporaryDirectory(prefix="rabbitmqctl-") as name, broker.started() as running:
        folder = Path(name)
        fetch_collection(folder)
        write_scripts(folder / "bin", running.data_dir)
        first, second = play(folder), play(folder)
        maintenance = play(folder, "--tags", "maintenance")
    print(f"rabbitmqctl: {first} changes, then {second}; {maintenance} around maintenance")
    return 0 if first and second == 0 and maintenance else 1


def fetch_collection(folder: Path) -> None:
    """The modules alone, out of a package with all of Ansible's collections."""
    subprocess.run(
        [
            *(sys.executable, "-m", "pip", "download", "-q", "--no-deps"),
            "-d",
            str(folder),
            "ansible",
        ],
        check=True,
    )
    (package,) = folder.glob("ansible-*.whl")
    with ZipFile(package) as archive:
        wanted = [each for each in archive.namelist() if each.startswith(COLLECTION)]
        archive.extractall(folder, wanted)


def play(folder: Path, *options: str) -> int:
    """Carry the playbook out; how many tasks changed something."""
    environment = {
        **os.environ,
        "ANSIBLE_COLLECTIONS_PATH": str(folder),
        "ANSIBLE_LOCAL_TEMP": str(folder),
        "ANSIBLE_REMOTE_TEMP": str(folder),
        "ANSIBLE_PIPELINING": "1",
        "ANSIBLE_PYTHON_INTERPRETER": sys.executable,
        "PATH": f"{folder / 'bin'}:{os.environ['PATH']}",
        "PYTHONPATH": str(Path(__file__).parents[2]),
    }
    command = [
        str(Path(sys.executable).with_name("ansible-playbook")),
        "-c",
        "local",
        "-i",
        "localhost,",
    ]
    done = subprocess.run(
        [*command, str(PLAYBOOK), *options],
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=300,
    )
    recap = RECAP.search(done.stdout)
    if recap is None:
        sys.exit(done.stdout)
    return int(recap[2])


if __name__ == "__main__":
    sys.exit(main())
