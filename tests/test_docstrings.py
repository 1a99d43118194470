"""A docstring begins with a verb or with the name of the thing, as CONTRIBUTING.md says."""

from __future__ import annotations

import ast
from collections.abc import Iterable
from pathlib import Path

from tests.test_architecture import MODULES, by_path, sources

FILES = [*MODULES, *sources("tests", "benchmarks", "interop", "fuzz", "examples")]

# A docstring that begins with one of these has a pronoun, a clause or no subject at all.
VAGUE = {
    *("As", "By", "For", "From", "Here", "In", "It", "Its", "Not", "Of", "So", "Somebody"),
    *("Something", "Such", "That", "Their", "These", "They", "Those", "Up", "What", "Where"),
    *("Which", "Who", "Whoever", "Whom"),
}


def vague_docstrings(file: Path) -> list[str]:
    """Each docstring that begins with a vague word, with its line. Of a test or a benchmark only
    the first docstring counts."""
    text = file.read_text(encoding="utf-8")
    return vague_in(ast.walk(ast.parse(text)) if file in MODULES else [ast.parse(text)])


def vague_in(nodes: Iterable[ast.AST]) -> list[str]:
    """Each docstring of these nodes that begins with a vague word, with its line."""
    problems = []
    for node in nodes:
        if isinstance(node, ast.Module | ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            words = (ast.get_docstring(node) or "").split()
            if words and words[0].rstrip(",.:;") in VAGUE:
                problems.append(f"line {node.body[0].lineno}: {' '.join(words[:6])} ...")
    return problems


def test_docstrings_name_their_subject() -> None:
    found = {by_path(file): vague_docstrings(file) for file in FILES}
    assert {file: problems for file, problems in found.items() if problems} == {}


def test_vague_docstrings_are_found() -> None:
    text = 'def f():\n    """What is there."""\ndef g():\n    """Whatever, or: a list."""\n'
    assert vague_in(ast.walk(ast.parse(text))) == ["line 2: What is there. ..."]
