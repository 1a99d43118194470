"""Fills queues with numbered messages and counts them afterwards, with the load generator."""

import json
import subprocess
from pathlib import Path
from typing import Any, Final

from interop.clients.python.address import Address

_SOURCE: Final = Path(__file__).parents[2] / "tools/amqload.c"
#: The number of queues of each type.
QUEUE_COUNTS: Final = {"classic": 40, "quorum": 10}
PREFIX: Final = "load-"
#: The generator's exit code for lost or duplicated messages, which the caller evaluates itself.
_EXIT_MISMATCH: Final = 2


class Load:
    """The messages of one run."""

    def __init__(self, directory: Path) -> None:
        self._program = directory / "amqload"
        subprocess.run(["cc", "-O1", "-o", self._program, _SOURCE], check=True)
        self._published: dict[str, int] = {}

    def fill(self, address: Address, count: int) -> None:
        """Publish `count` persistent messages, spread evenly over the queues."""
        for queue_type, queue_count in QUEUE_COUNTS.items():
            share = count * queue_count // sum(QUEUE_COUNTS.values())
            options = ["--mode=publish", f"--count={share}", "--persistent", "--confirms=2000"]
            result = self._run(address, queue_type, *options)
            assert result["confirmed"] == share, result
            self._published |= {row["name"]: row["expected"] for row in result["queues"]}

    def drain(self, address: Address) -> dict[str, int]:
        """Consume all messages, and count those that arrived, are lost, duplicated or corrupt."""
        totals = dict.fromkeys(("arrived", "lost", "duplicated", "corrupt"), 0)
        for queue_type in QUEUE_COUNTS:
            options = ["--mode=drain", "--verify", "--drain-timeout=2"]
            result = self._run(address, queue_type, *options)
            totals["corrupt"] += result["corrupt"]
            for row in result["queues"]:
                totals["arrived"] += row["received"]
                totals["lost"] += self._published[row["name"]] - row["received"]
                totals["duplicated"] += row["duplicated"]
        return totals

    def _run(self, address: Address, queue_type: str, *options: str) -> Any:
        command = [str(self._program), f"--uri={address.host}:{address.port}", "--durable"]
        command += [f"--prefix={PREFIX}{queue_type}", f"--queues={QUEUE_COUNTS[queue_type]}"]
        command += [f"--queue-arg=x-queue-type={queue_type}", "--timeout=120", *options]
        done = subprocess.run(command, capture_output=True, text=True)
        assert done.returncode in (0, _EXIT_MISMATCH), done.stderr
        return json.loads(done.stdout)
