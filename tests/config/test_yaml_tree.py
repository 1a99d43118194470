"""Source locations of YAML values, and errors for invalid YAML."""

import pytest

from amqbroker.config.tree import Leaf, Problem, Sequence, Table
from amqbroker.config.yaml_tree import from_yaml


def read(text: str) -> tuple[Table | None, list[str]]:
    problems: list[Problem] = []
    tree = from_yaml(text, "f.yaml", problems)
    assert tree is None or isinstance(tree, Table)
    return tree, [str(problem) for problem in problems]


def test_values_record_their_line_numbers() -> None:
    table, problems = read("a: 1\nb:\n  - x\n  - y\n")
    assert problems == []
    assert table is not None
    assert table.key_locations == {"a": "f.yaml:1", "b": "f.yaml:2"}
    b = table.items["b"]
    assert isinstance(b, Sequence)
    assert [item.where for item in b.items] == ["f.yaml:3", "f.yaml:4"]


def test_a_scalar_keeps_its_source_text() -> None:
    table, _ = read("version: 3.10\nname: no\nday: 2024-02-30\nempty:\n")
    assert table is not None
    texts = [leaf.text for leaf in table.items.values() if isinstance(leaf, Leaf)]
    assert texts == ["3.10", "no", "2024-02-30", None]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("a: 1\nb: [1\n", "f.yaml:3: invalid YAML: "),
        ("a: 1\nb:\t- x: {\n", "f.yaml:2: invalid YAML: "),
        ("a: \x07\n", "f.yaml:1: invalid YAML: "),
        ("a: 1\n---\nb: 2\n", "f.yaml:2: invalid YAML: "),
        ("a: 1\n\na: 2\n", "f.yaml:3: 'a' appears twice; first at f.yaml:1"),
        ("[a]: 1\n", "f.yaml:1: a key must be a string"),
        ("a: &a [*a]\n", "f.yaml:1: a value cannot contain itself"),
        ("a: &a\n  <<: *a\n", "f.yaml:2: a value cannot contain itself"),
        ("a: {<<: [{b: 1}, 2]}\n", "f.yaml:1: << requires a mapping or a list of mappings"),
        ("a: " + "[" * 100 + "]" * 100, "f.yaml:1: values are nested deeper than 100 levels"),
        (f"a: &a {'x' * 20_000}\nb: [{'*a,' * 200}]", "f.yaml:2: aliases repeat over"),
    ],
)
def test_invalid_yaml_is_reported_with_its_line(text: str, problem: str) -> None:
    _, problems = read(text)
    assert len(problems) == 1
    assert problems[0].startswith(problem)


@pytest.mark.parametrize("text", ["", "# only a comment\n", "\n\n"])
def test_an_empty_text_has_no_tree(text: str) -> None:
    assert read(text) == (None, [])


def test_python_tags_do_not_construct_objects() -> None:
    table, _ = read("a: !!python/object/apply:os.getcwd []\nb: !!python/name:os.getcwd x\n")
    assert table is not None
    b = table.items["b"]
    assert isinstance(b, Leaf)
    assert (b.value, b.text) == ("x", "x")


def test_merge_keys_add_only_missing_entries() -> None:
    table, problems = read(
        "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc:\n  <<: [*a, *b]\n  x: 3\nd: {<<: *a}\n"
    )
    assert problems == []
    assert table is not None
    c, d = table.items["c"], table.items["d"]
    assert isinstance(c, Table)
    assert isinstance(d, Table)
    values = {key: leaf.text for key, leaf in c.items.items() if isinstance(leaf, Leaf)}
    assert values == {"x": "3", "y": "1", "z": "2"}
    assert c.key_locations == {"x": "f.yaml:5", "y": "f.yaml:1", "z": "f.yaml:2"}
    assert list(d.items) == ["x", "y"]
