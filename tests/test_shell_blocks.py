"""A documented shell block that deletes or overwrites something stops at the first failure.

Each block runs in bash as if it were pasted, but every program is a stand-in that records the call.
"""

import re
import shutil
import subprocess
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "interop" / "README.md"])
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
DESTRUCTIVE = re.compile(
    r"""
    (^|[|&;]\ |sudo\ )(rm|mv|cp|ln|dd|tee|install|rsync|truncate|sed\ -i)\ |\ >\ ?[\w/$]
    | -X\ ?DELETE | --in-place | \ keys\ retire
    | ctl\ .*\b((delete|purge|clear|forget)_\w+|import_definitions|set_stream_offset|migrate)\b
    | export_definitions\ \w
    """,
    re.MULTILINE | re.VERBOSE,
)
STAND_INS = """
enable -n cd kill wait
PATH=$PWD/nothing
command_not_found_handle() {
    echo "$1" >> steps
    mapfile steps < steps
    (( ${#steps[@]} != FAILING_STEP ))
}
"""
BASH = shutil.which("bash") or "bash"

pytestmark = pytest.mark.skipif(
    subprocess.run([BASH, "-c", "(( BASH_VERSINFO >= 4 ))"], check=False).returncode != 0,
    reason="needs bash 4",
)


def destructive_blocks() -> dict[str, str]:
    found = {}
    for document in DOCUMENTS:
        text = document.read_text()
        for match in BLOCK.finditer(text):
            block = textwrap.dedent(match[2])
            if match[1] in ("", "sh", "bash") and DESTRUCTIVE.search(re.sub(r"#.*", "", block)):
                line = text.count("\n", 0, match.start()) + 1
                found[f"{document.relative_to(ROOT)}:{line}"] = block
    return found


def run(block: str, folder: Path, failing_step: int) -> tuple[int, list[str]]:
    """Return a block's exit status and the programs that it called. Steps count from 1."""
    steps = folder / "steps"
    steps.write_text("")
    # Without slashes, the block can name no real program, and no file outside the folder.
    script = STAND_INS + block.replace("/", "_")
    for name in re.findall(r" < (\S+)", script):
        (folder / name).touch()
    environment = {"HOME": str(folder), "FAILING_STEP": str(failing_step)}
    done = subprocess.run(
        [BASH, "-c", script], cwd=folder, env=environment, stdin=subprocess.DEVNULL, check=False
    )
    return done.returncode, steps.read_text().splitlines()


def ignored_failures(block: str, folder: Path) -> list[str]:
    """Return the steps after whose failure the block continues, or reports success."""
    status, steps = run(block, folder, 0)
    assert (status, bool(steps)) == (0, True)
    outcomes = [run(block, folder, number) for number in range(1, len(steps) + 1)]
    return [
        steps[index]
        for index, (status, called) in enumerate(outcomes)
        if status == 0 or called != steps[: index + 1]
    ]


BLOCKS = destructive_blocks()


@pytest.mark.long
@pytest.mark.parametrize("place", BLOCKS)
def test_a_destructive_block_stops_at_each_failure(place: str, tmp_path: Path) -> None:
    assert ignored_failures(BLOCKS[place], tmp_path) == []


def test_a_block_that_continues_after_a_failure_is_noticed(tmp_path: Path) -> None:
    block = "convert --to new\nmv data old && mv new data\nrm -r old\n"
    assert DESTRUCTIVE.search(block)
    assert ignored_failures(block, tmp_path) == ["convert", "mv", "mv"]
