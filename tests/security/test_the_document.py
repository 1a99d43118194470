"""docs/internals/ATTACKS.md lists exactly the attacks that are tested here."""

from __future__ import annotations

import re
from pathlib import Path

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
DOCUMENT = ROOT / "docs" / "internals" / "ATTACKS.md"
TEST = re.compile(r"`(?:(tests(?:/\w+)?): )?(test_\w+)`")


def names_in(folder: Path) -> set[str]:
    """Return the names of the tests in a directory, except those of this module."""
    return {
        name
        for path in folder.rglob("test_*.py")
        if path != Path(__file__)
        for name in re.findall(r"^def (test_\w+)", path.read_text(encoding="utf-8"), re.MULTILINE)
    }


def test_the_attack_table_and_the_security_tests_match() -> None:
    text = DOCUMENT.read_text(encoding="utf-8")
    table = [line for line in text.splitlines() if line.startswith("| ")][1:]
    named: dict[str, set[str]] = {}
    for line in table:
        found = TEST.findall(line.rpartition(" | ")[2])
        assert found, f"a row without a test: {line}"
        for folder, name in found:
            named.setdefault(folder or "tests/security", set()).add(name)
    assert named.pop("tests/security") == names_in(HERE)
    for folder, names in named.items():
        assert names <= names_in(ROOT / folder), folder
