"""Extracts code blocks and commands from the documentation."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def blocks(document: Path, language: str) -> list[str]:
    """The blocks of code in a language; without one, of lines for a shell."""
    found = re.findall(r"^```(\w*)\n(.*?)^```$", document.read_text(), re.MULTILINE | re.DOTALL)
    return [code for name, code in found if name == language]


def commands(document: Path) -> Iterator[list[str]]:
    """The words of every line that is a command of ours."""
    for block in blocks(document, ""):
        for line in block.splitlines():
            if line.startswith("amqbroker "):
                words = shlex.split(line.partition(" | ")[0], comments=True)
                yield words[1:]
