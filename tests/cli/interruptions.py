"""Runs commands in real processes that are killed, or run out of space, at a given step.

A step is a system call that changes a file or sends a request to the broker. A helper process
imports the commands once, and forks for each run.
"""

import errno
import gc
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from itertools import count
from pathlib import Path

KILL = "kill"
FULL_DISK = "full disk"
ALLOCATING_CALLS = ("open", "write", "writev", "fsync", "fdatasync", "mkdir", "replace")
OTHER_CALLS = ("unlink", "rmdir", "fchown", "chmod", "ftruncate")
PRELOADED = (
    "cli.node_keys",
    "cli.journal",
    "cli.rabbitmq.plugins",
    "server.encryption.aes",
    "store.recovery.inspect",
)

# Runs a command with a fault at a step, counted from 0. Returns whether it got as far as that step.
Interrupter = Callable[[list[str], str, int], bool]


@contextmanager
def interrupter() -> Iterator[Interrupter]:
    with subprocess.Popen(
        [sys.executable, "-m", __name__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=Path(__file__).parents[2],
        text=True,
    ) as helper:

        def run(arguments: list[str], fault: str, step: int) -> bool:
            print(json.dumps([arguments, fault, step]), file=helper.stdin, flush=True)
            status, output = json.loads(helper.stdout.readline())
            if "<fault>" not in output:
                assert status == 0, output
                return False
            assert "Traceback" not in output, output
            assert status == -signal.SIGKILL if fault == KILL else status == 1, output
            return True

        yield run


def _inject(fault: str, step: int) -> None:
    """Kill the process or fill the disk at this step. A full disk fails all later steps too."""
    steps = count()

    def wrap(owner: object, name: str) -> None:
        original = getattr(owner, name)

        def call(*arguments, **options):
            is_step = name != "open" or arguments[1] & os.O_EXCL
            if is_step and next(steps) >= step:
                print("<fault>", flush=True)
                if fault == KILL:
                    os.kill(os.getpid(), signal.SIGKILL)
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return original(*arguments, **options)

        setattr(owner, name, call)

    for name in ALLOCATING_CALLS + (OTHER_CALLS if fault == KILL else ()):
        if hasattr(os, name):
            wrap(os, name)
    if fault == KILL:
        wrap(socket.socket, "sendall")


def _serve() -> None:
    from amqbroker.cli import main

    for name in (*PRELOADED, "cli.keys", "config.yaml_tree"):
        import_module(f"amqbroker.{name}")
    # Otherwise a garbage collection would copy all this memory in each child.
    gc.freeze()
    for line in sys.stdin:
        arguments, fault, step = json.loads(line)
        reading, writing = os.pipe()
        pid = os.fork()
        if pid == 0:
            os.dup2(writing, 1)
            os.dup2(writing, 2)
            _inject(fault, step)
            try:
                main(arguments)
            except SystemExit as end:
                # Skip the interpreter's slow shutdown.
                os._exit(end.code)
        os.close(writing)
        with open(reading) as pipe:
            output = pipe.read()
        print(json.dumps([os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), output]), flush=True)


if __name__ == "__main__":
    _serve()
