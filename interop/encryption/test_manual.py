"""The commands in the encryption section of docs/SECURITY.md run unmodified, in order."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

PAGE = Path(__file__).parents[2] / "docs" / "SECURITY.md"
LISTENERS = ("LISTENERS", "MANAGEMENT_LISTENERS", "MANAGEMENT_METRICS_LISTENERS")


def test_the_examples_encrypt_rotate_and_convert(tmp_path: Path) -> None:
    section = PAGE.read_text().partition("\n## Encryption at rest\n")[2].partition("\n## ")[0]
    examples = re.findall(r"^```\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    script = "".join(["trap 'kill $(jobs -p); wait' EXIT\n", *examples])
    environment = {
        **os.environ,
        **{f"AMQBROKER_{name}": "127.0.0.1:0" for name in LISTENERS},
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }
    done = subprocess.run(
        ["bash", "-ec", script],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    first, rotated, converted = (
        re.findall(r"key (\w+):", line)
        for line in done.stdout.splitlines()
        if line.startswith("encryption ")
    )
    assert rotated == [*converted, *first]
