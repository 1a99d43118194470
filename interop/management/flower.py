"""Check that Flower, Celery's monitoring tool, shows amqbroker's queues and their lengths."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Final

import celery

from tests.support.ports import free_port

TASKS: Final = 3
WAIT_S: Final = 30.0


def run(port: int, uri: str, directory: Path) -> list[str]:
    """Queue some tasks without a worker, start Flower, and return the failures."""
    with celery.Celery("watched", broker=uri) as app:
        for number in range(TASKS):
            app.send_task("watched.task", [number])
    own_port = free_port()
    words = ["-m", "celery", f"--broker={uri}", "flower", "--address=127.0.0.1"]
    words += [f"--port={own_port}", f"--broker-api=http://guest:guest@127.0.0.1:{port}/api/"]
    log = directory / "flower.log"
    # Flower's API requires a login by default.
    environment = {**os.environ, "FLOWER_UNAUTHENTICATED_API": "true"}
    with log.open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, *words], cwd=directory, env=environment, stdout=output, stderr=output
        )
    try:
        return _problems(f"http://127.0.0.1:{own_port}", process, log)
    finally:
        process.terminate()
        process.wait()


def _problems(url: str, process: subprocess.Popen[bytes], log: Path) -> list[str]:
    wanted = {"celery": TASKS}
    shown: dict[str, int] = {}
    end = time.monotonic() + WAIT_S
    while time.monotonic() < end and process.poll() is None:
        try:
            with urllib.request.urlopen(f"{url}/api/queues/length", timeout=5) as answer:
                queues = json.load(answer)["active_queues"]
            with urllib.request.urlopen(f"{url}/broker", timeout=5) as answer:
                page = answer.read().decode()
        except OSError:
            time.sleep(0.1)  # Flower is still starting.
            continue
        shown = {queue["name"]: queue["messages"] for queue in queues}
        if shown == wanted and "celery" in page:
            return []
    return [f"Flower shows {shown}, not {wanted}\n{log.read_text(errors='replace')[-2000:]}"]
