"""Every file, heading, command, option and setting mentioned in the documentation exists."""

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
MANUAL_INDEX = ROOT / "docs" / "README.md"
INTERNALS = ROOT / "docs" / "internals"
MANUAL = sorted(set(ROOT.glob("docs/**/*.md")) - {MANUAL_INDEX, *INTERNALS.rglob("*.md")})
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


def links(document: Path) -> list[str]:
    return re.findall(r"\]\(([^)]+)\)", document.read_text())


def linked_from(document: Path) -> set[Path]:
    return {document.parent / link for link in links(document)}


def anchors(document: Path) -> set[str]:
    """Return the link anchors of a page's headings."""
    headings = re.findall(r"^#+ (.*)$", document.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@every_document
def test_every_relative_link_and_anchor_resolves(document: Path) -> None:
    for link in links(document):
        if not link.startswith("https://"):
            name, _, anchor = link.partition("#")
            target = document.parent / name if name else document
            assert target.exists(), link
            assert not anchor or anchor in anchors(target), link


@every_document
def test_every_code_fence_has_its_own_line_and_is_closed(document: Path) -> None:
    fences = [line.strip() for line in document.read_text().splitlines() if "```" in line]
    assert [line for line in fences if not re.fullmatch(r"```[\w-]*", line)] == []
    assert fences[1::2] == ["```"] * len(fences[::2])


@every_document
def test_every_documented_command_and_option_exists(document: Path) -> None:
    for words in commands(document):
        command: click.Command = main
        context = click.Context(main, info_name="amqbroker", **main.context_settings)
        while isinstance(command, click.Group):
            _, words, _ = command.make_parser(context).parse_args(words)
            name, *words = words
            found = command.get_command(context, name)
            assert found is not None, name
            command = found
            context = click.Context(command, context, name, **command.context_settings)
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


@pytest.mark.parametrize("page", MANUAL, ids=lambda path: path.name)
def test_the_manual_does_not_refer_to_the_internals(page: Path) -> None:
    assert "internals/" not in page.read_text()


def test_every_page_is_in_an_index() -> None:
    assert set(MANUAL) - linked_from(MANUAL_INDEX) == set()
    architecture = INTERNALS / "ARCHITECTURE.md"
    assert set(INTERNALS.rglob("*.md")) - linked_from(architecture) == {architecture}


def test_every_test_file_matches_a_module_or_has_a_docstring() -> None:
    tests = ROOT / "tests"
    for file in tests.rglob("test_*.py"):
        module = ROOT / "amqbroker" / file.relative_to(tests).as_posix().replace("test_", "", 1)
        assert module.exists() or file.read_text().startswith('"""'), file
