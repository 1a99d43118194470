"""tests/queues/statistics/removals.md lists every function that removes or refuses a message."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from amqbroker.queues.statistics import reasons

pytestmark = pytest.mark.long


ROOT = Path(__file__).parents[1]
PACKAGE = ROOT / "amqbroker"
# The packages that can reach a message. The others only report counts.
SEARCHED = ("cluster", "core", "queues", "sessions", "transfer", "node.py")
# The ledger itself, which handles reasons but removes nothing.
BOOKKEEPING = (
    "queues/statistics/ledger.py",
    "queues/statistics/drops.py",
    "queues/traces/recorder.py",
)
# The calls that delete a message from memory or from the store without taking a reason.
DELETES = re.compile(
    r"(line|self)\.release\((entry|_paged_out_entry)|log\.(settle|settle_ranges|close)\("
    r"|backlog\.(drop_unread|drop_next_segment|read_failed|end_read|close)\(|ready\.take_all\("
    r"|(replica|replica\(\)|self)\.(drop|withdraw)\(|(storage|stream|self)\.remove\((first|0)"
    r"|observer\.clear\("
)
REFUSES = re.compile(r"return REFUSED$|PUBLISH_REFUSED, ", re.MULTILINE)


@cache
def functions():
    """Return the source of every searched function, by `file: function`."""
    found = {}
    for file in PACKAGE.rglob("*.py"):
        path = file.relative_to(PACKAGE).as_posix()
        if not path.startswith(SEARCHED) or path in BOOKKEEPING:
            continue
        text = file.read_text()
        lines = text.splitlines()
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.FunctionDef):
                key = f"{path}: {node.name}"
                found[key] = found.get(key, "") + "\n".join(lines[node.lineno : node.end_lineno])
    return found


def table(heading):
    """Return a section's table as a dictionary from each function to the text beside it."""
    page = (ROOT / "tests" / "queues" / "statistics" / "removals.md").read_text()
    section = page.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(\S+\.py)` \| (.+?) \| (.+) \|$", section, re.MULTILINE)
    return {
        f"{path}: {name}": text
        for path, names, text in rows
        for name in re.findall(r"`(\w+)`", names)
    }


def reasons_in(source):
    names = {name.lower() for name in re.findall(r"\breasons\.([A-Z_]+)", source)}
    if "DROP_REASONS" in source:
        names |= {"expired", "overflow", "rejected", "delivery_limit"}
    return names


@pytest.mark.nightly
def test_the_page_lists_every_function_that_names_a_reason():
    listed = {key: set(re.findall(r"`(\w+)`", text)) for key, text in table("Counted").items()}
    named = {key: reasons_in(source) for key, source in functions().items()}
    assert listed == {key: names for key, names in named.items() if names}
    assert set().union(*listed.values()) == {each.name for each in reasons.ALL}


def test_every_deletion_or_refusal_is_counted_or_explained():
    uncounted = {
        key
        for key, source in functions().items()
        if (DELETES.search(source) or REFUSES.search(source)) and not reasons_in(source)
    }
    assert uncounted == set(table("Not counted"))
