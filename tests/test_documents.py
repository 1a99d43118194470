"""Every file, heading, command, option and setting mentioned in the documentation exists."""

from __future__ import annotations

import re
from pathlib import Path

import click
import msgspec
import pytest

from amqbroker.cli import main
from amqbroker.config import Config
from tests.support.documents import ROOT, blocks, commands

INDEXES = [ROOT / "interop" / "README.md", ROOT / "benchmarks" / "README.md"]
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *INDEXES])
SECTIONS = {
    section.name: {field.name for field in msgspec.structs.fields(section.type)}
    for section in msgspec.structs.fields(Config)
    if isinstance(section.type, type) and issubclass(section.type, msgspec.Struct)
}
SETTING = re.compile(rf"`({'|'.join(SECTIONS)})\.([a-z_]+)[`:]")
# Pages on which a name such as `a.b` may be a file or a scenario rather than a setting.
OTHER_NAMES = ("DIFFERENCES.md", "journal.md", "definitions.md", "control.md")

every_document = pytest.mark.parametrize(
    "document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT))
)


def anchors(document: Path) -> set[str]:
    """Return the link anchors of a page's headings."""
    headings = re.findall(r"^#+ (.*)$", document.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@every_document
def test_every_relative_link_and_anchor_resolves(document: Path) -> None:
    for link in re.findall(r"\]\(([^)]+)\)", document.read_text()):
        if not link.startswith("https://"):
            name, _, anchor = link.partition("#")
            target = document.parent / name if name else document
            assert target.exists(), link
            assert not anchor or anchor in anchors(target), link


@every_document
def test_every_documented_command_and_option_exists(document: Path) -> None:
    for words in commands(document):
        command: click.Command = main
        context = click.Context(main, info_name="amqbroker")
        while isinstance(command, click.Group):
            _, words, _ = command.make_parser(context).parse_args(words)
            name, *words = words
            found = command.get_command(context, name)
            assert found is not None, name
            command = found
            context = click.Context(command, context, name)
        command.make_parser(context).parse_args(words)


@every_document
def test_every_documented_setting_exists(document: Path) -> None:
    found = [] if document.name in OTHER_NAMES else SETTING.findall(document.read_text())
    for section, key in found:
        assert key in SECTIONS[section], f"{section}.{key}"


def test_the_readme_lists_every_example() -> None:
    readme = (ROOT / "README.md").read_text()
    assert [file.name for file in (ROOT / "examples").glob("*.py") if file.name not in readme] == []


@every_document
def test_every_python_block_compiles(document: Path) -> None:
    for block in blocks(document, "python"):
        compile(block, str(document), "exec")


def test_every_test_file_matches_a_module_or_is_listed_in_tests_md() -> None:
    page = (ROOT / "docs" / "internals" / "TESTS.md").read_text()
    named = set(re.findall(r"`((?:\w+/)*test_\w+\.py)`", page))
    folders = re.findall(r"all of `(\w+)/`", page)
    tests = ROOT / "tests"
    files = {file.relative_to(tests).as_posix() for file in tests.rglob("test_*.py")}
    assert named - files == set(), "docs/internals/TESTS.md names tests that do not exist"
    others = {
        file
        for file in files
        if not (ROOT / "amqbroker" / file.replace("test_", "", 1)).exists()
        and file.partition("/")[0] not in folders
    }
    assert others - named == set(), "docs/internals/TESTS.md does not say which rule these test"
