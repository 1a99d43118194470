"""Extracts code blocks and commands from the documentation."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def blocks(document: Path, language: str) -> list[str]:
    """Return a document's code blocks in this language. "" selects blocks without a language."""
    found = re.findall(r"^```(\w*)\n(.*?)^```$", document.read_text(), re.MULTILINE | re.DOTALL)
    return [code for name, code in found if name == language]


def commands(document: Path) -> Iterator[list[str]]:
    """Yield the words of each `amqbroker` command line in a document."""
    for block in blocks(document, ""):
        for line in block.splitlines():
            if line.startswith("amqbroker "):
                words = shlex.split(line.partition(" | ")[0], comments=True)
                yield words[1:]
