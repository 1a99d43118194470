"""Run the commands of docs/KUBERNETES.md on a stand-in cluster. Requires root.

The cluster has its own mount, PID and network namespaces, so the kernel cleans it up.
"""

import argparse
import compileall
import os
import shlex
import shutil
import signal
import sys
import time
from pathlib import Path
from tempfile import mkdtemp
from threading import Thread

from interop.kubernetes import control_plane, kubelet, network, steps
from interop.kubernetes.control_plane import KUBECONFIG, LOGS, SITE
from interop.production.site import shell
from tests.support.documents import ROOT

OUTER_PID = "STAND_IN_OUTER_PID"


def start_cluster(programs: Path, output: Path) -> None:
    if OUTER_PID not in os.environ:
        os.environ[OUTER_PID] = str(os.getpid())
        unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*unshare, sys.executable, "-u", *sys.orig_argv[1:]])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.umask(0o022)
    # The pods cannot cache bytecode.
    compileall.compile_dir(ROOT / "amqbroker", quiet=1)
    shell(f"mkdir -p {SITE} && mount -t tmpfs -o mode=755 site {SITE}")
    output.mkdir(parents=True, exist_ok=True)
    for log in output.glob("*.log"):
        log.unlink()
    LOGS.symlink_to(output)
    (SITE / "programs").symlink_to(programs)
    variables = {
        "PATH": f"{Path(__file__).with_name('bin')}:{sys.prefix}/bin:{programs}:/usr/sbin:/usr/bin",
        "KUBECONFIG": str(KUBECONFIG),
        "HOME": str(SITE),
        "REGISTRY": "registry.example",
        "no_proxy": "*",
    }
    os.environ.update(variables)
    assignments = shlex.join(f"{name}={value}" for name, value in variables.items())
    (output / "enter").write_text(
        f'#!/bin/sh\nexec nsenter -n -m -p -t "$(pgrep -P {os.environ[OUTER_PID]})" '
        f'env -C "$PWD" {assignments} "${{@:-bash}}"\n'
    )
    (output / "enter").chmod(0o755)
    network.create()
    control_plane.start()
    Thread(target=kubelet.run, daemon=True).start()


def main() -> None:
    parser = argparse.ArgumentParser("python -m interop.kubernetes", description=__doc__)
    parser.add_argument("steps", nargs="*", help=f"by default all: {' '.join(steps.STEPS)}")
    parser.add_argument("--by-hand", type=float, metavar="MINUTES", help="only provide the cluster")
    parser.add_argument("--output", type=Path, default=ROOT / "build/kubernetes", help="for logs")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(steps.STEPS):
        parser.error(f"unknown steps: {' '.join(unknown)}")
    if os.environ.get("KUBECONFIG") != str(KUBECONFIG):
        server = shutil.which("kube-apiserver") or parser.error("kube-apiserver is not on the PATH")
        start_cluster(Path(server).absolute().parent, options.output.absolute())
    if options.steps or not options.by_hand:
        # The manual's commands read the chart from the working directory, and write a file there.
        os.chdir(mkdtemp(dir=SITE))
        Path("config").symlink_to(ROOT / "config")
        steps.run(options.steps or list(steps.STEPS))
    if options.by_hand:
        enter = LOGS.resolve() / "enter"
        print(f"Use the cluster with `{enter} [COMMAND]`, and end it with `{enter} kill 1`.")
        time.sleep(options.by_hand * 60)


if __name__ == "__main__":
    main()
