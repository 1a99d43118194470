"""Table, JSON, CSV and TSV output."""

import json
import sys

import pytest

from amqbroker.console.output import format_cell, format_rows, print_json, printable

COLUMNS = ["name", "durable", "arguments"]
ROWS: list[list[object]] = [["a b", True, {}], ["007\t", False, {"x-expires": 5}]]


def test_a_table_is_aligned_and_escapes_control_characters() -> None:
    assert format_rows(COLUMNS, ROWS, "table").splitlines() == [
        "name     durable    arguments",
        "-------  ---------  ----------------",
        "a b      true       {}",
        '007\\x09  false      {"x-expires": 5}',
    ]
    assert format_rows(COLUMNS, ROWS[:1], "table", False) == "a b  true  {}"
    assert format_rows(COLUMNS, [], "table", False) == ""


def test_json_output_has_one_object_per_row() -> None:
    text = format_rows(COLUMNS, ROWS, "json")
    assert json.loads(text) == [
        {"name": "a b", "durable": True, "arguments": {}},
        {"name": "007\t", "durable": False, "arguments": {"x-expires": 5}},
    ]
    assert json.loads(format_rows(COLUMNS, [], "json")) == []


def test_csv_and_tsv_output_escape_their_separators() -> None:
    assert format_rows(COLUMNS, ROWS, "csv").splitlines() == [
        "name,durable,arguments",
        "a b,true,{}",
        '007\t,false,"{""x-expires"": 5}"',
    ]
    assert format_rows(COLUMNS, ROWS, "tsv", False).splitlines() == [
        "a b\ttrue\t{}",
        '007 \tfalse\t{"x-expires": 5}',
    ]


def test_cells_show_none_as_empty_and_containers_as_json() -> None:
    assert [format_cell(value) for value in (None, "é", 1.5, ["a"], {"b": "é"})] == [
        "",
        "é",
        "1.5",
        '["a"]',
        '{"b": "é"}',
    ]
    assert printable("a\udcff") == "a�"


def test_csv_text_cannot_become_a_formula() -> None:
    row: list[object] = ["=1+1", "+1", "-1", "@a", "\t=1", "\r=1", "a\r=1", "a=1", -1]
    expected = """'=1+1,'+1,'-1,'@a,'\t=1,"'\r=1","a\r=1",a=1,-1"""
    assert format_rows([""] * len(row), [row], "csv", False) == expected


@pytest.mark.parametrize(
    ("form", "piped", "shown"),
    [
        ("csv", '"\x08\r\x9b\u202e",b', '"\\x08\r\\x9b\\u202e",b'),
        ("tsv", "\x08 \x9b\u202e\tb", "\\x08 \\x9b\\u202e\tb"),
        ("json", '"\\b\\r\x9b\u202e"', '"\\b\\r\\u009b\\u202e"'),
        ("table", "\\x08\\x0d\\x9b\u202e  b", "\\x08\\x0d\\x9b\\u202e  b"),
    ],
)
def test_a_pipe_gets_fewer_escapes_than_a_terminal(monkeypatch, form, piped, shown) -> None:
    rows: list[list[object]] = [["\x08\r\x9b\u202e", "b"]]
    monkeypatch.setattr(sys.stdout, "isatty", lambda: False)
    assert piped in format_rows(["x", "y"], rows, form, False)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert shown in format_rows(["x", "y"], rows, form, False)


def test_json_output_has_one_object_per_line(capsys: pytest.CaptureFixture[str]) -> None:
    print_json("a", name="é\n", other=[1])
    print_json("b", value=b"x")
    first, second = capsys.readouterr().out.splitlines()
    assert json.loads(first) == {"kind": "a", "name": "é\n", "other": [1]}
    assert json.loads(second) == {"kind": "b", "value": "b'x'"}
