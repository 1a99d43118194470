"""`docs/internals/COMPATIBILITY.md` must agree with the tests marked with `fact`."""

from __future__ import annotations

import ast
import re
from pathlib import Path

from amqbroker.errors import REPLY_NAMES, REPLY_SUCCESS

HERE = Path(__file__).parent
DOCUMENT = HERE.parents[1] / "docs" / "internals" / "COMPATIBILITY.md"
LAST_FACT = 247
STATES = {"matches", "differs on purpose", "not yet"}
CODE_ROW = re.compile(r"^\| `(\d+)` \| ([\w-]+) \| .+ \|([^|]*)\|$", re.MULTILINE)
ROW = re.compile(r"^\| (\d+) \| (.+) \| ([^|]+) \|([^|]*)\|$", re.MULTILINE)


def _rows() -> dict[int, tuple[str, list[str]]]:
    rows: dict[int, tuple[str, list[str]]] = {}
    for number, _, state, tests in ROW.findall(DOCUMENT.read_text(encoding="utf-8")):
        assert int(number) not in rows, f"{number} is listed twice"
        rows[int(number)] = (state, re.findall(r"`(\w+)`", tests))
    return rows


def _marked_tests(mark_name: str = "fact") -> dict[str, set[int | str]]:
    """Return each test function in this directory with the arguments of the named mark."""
    tests: dict[str, set[int | str]] = {}
    for path in sorted(HERE.glob("test_*.py")):
        for node in ast.parse(path.read_text(encoding="utf-8")).body:
            if isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
                assert node.name not in tests, f"{node.name} is there twice"
                tests[node.name] = {
                    argument.value
                    for mark in node.decorator_list
                    if isinstance(mark, ast.Call) and ast.unparse(mark.func) == mark_name
                    for argument in mark.args
                    if isinstance(argument, ast.Constant) and isinstance(argument.value, int | str)
                }
    return tests


def test_every_fact_number_has_a_row() -> None:
    assert sorted(_rows()) == list(range(1, LAST_FACT + 1))


def test_every_row_has_a_known_state() -> None:
    assert {state for state, _ in _rows().values()} <= STATES


def test_supported_facts_cite_tests_marked_with_their_number() -> None:
    tests = _marked_tests()
    for number, (state, names) in _rows().items():
        assert state == "not yet" or names, f"{number} {state} without a test"
        for name in names:
            assert number in tests.get(name, set()), f"{number} names {name}"


def test_supported_facts_have_a_passing_test() -> None:
    missing = _marked_tests("not_yet")
    for number, (state, names) in _rows().items():
        proven = any(not missing[name] for name in names)
        assert proven or state == "not yet", f"{number} {state}, but its tests wait for something"


def test_every_marked_test_is_listed() -> None:
    rows = _rows()
    for name, numbers in _marked_tests().items():
        for number in numbers:
            assert isinstance(number, int)
            assert name in rows[number][1], f"{name} proves {number}, which does not name it"


def test_marked_test_names_begin_with_one_of_their_fact_numbers() -> None:
    for name, numbers in _marked_tests().items():
        if numbers:
            found = re.match(r"test_fact_(\d{3})_", name)
            assert found, name
            assert int(found[1]) in numbers, name


def test_cited_tests_in_other_directories_exist() -> None:
    elsewhere = re.findall(r"`(tests(?:/\w+)?): (test_\w+)`", DOCUMENT.read_text(encoding="utf-8"))
    assert elsewhere
    for folder, name in elsewhere:
        files = (HERE.parents[1] / folder).rglob("test_*.py")
        assert any(f"def {name}(" in file.read_text(encoding="utf-8") for file in files), name


def test_reply_codes_cite_existing_tests() -> None:
    rows = CODE_ROW.findall(DOCUMENT.read_text(encoding="utf-8"))
    named = {int(code): name for code, name, _ in rows}
    assert named == {REPLY_SUCCESS: "reply-success", **REPLY_NAMES}
    there = _marked_tests()
    for code, _, tests in rows:
        for name in re.findall(r"`(\w+)`", tests):
            assert name in there, f"{code} names {name}"
