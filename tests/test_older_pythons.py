"""The files that other interpreters run work on the oldest version that pyproject.toml gives them.

The tests that need such an interpreter look for `python3.N` on the PATH. `.ci/run older-pythons`
provides them all.
"""

import ast
import os
import re
import shutil
import subprocess
import sys
import tomllib
import urllib.request
from pathlib import Path

import pytest

from amqbroker.testing import broker
from tests.support.polling import WAIT_S

ROOT = Path(__file__).parents[1]
TARGETS = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["ruff"][
    "per-file-target-version"
]
MINOR_VERSIONS = {
    path: int(target.removeprefix("py3"))
    for pattern, target in TARGETS.items()
    for path in ROOT.glob(pattern)
}
SCRIPT = ROOT / "amqbroker/cli/rabbitmqadmin.py"
each_file = pytest.mark.parametrize(
    "path", sorted(MINOR_VERSIONS), ids=lambda path: str(path.relative_to(ROOT))
)


def run(path, *arguments, **options):
    """Run the oldest interpreter of a file, and return its output."""
    name = f"python3.{MINOR_VERSIONS[path]}"
    # A version manager's shim exists even if it cannot run.
    if not shutil.which(name) or subprocess.run([name, "-V"], capture_output=True).returncode:
        assert not os.environ.get("CI_HAS_OLDER_PYTHONS")
        pytest.skip(f"{name} is not on the PATH")
    return subprocess.check_output([name, "-IB", *arguments], text=True, timeout=WAIT_S, **options)


def test_each_pattern_matches_a_file():
    assert [pattern for pattern in TARGETS if not any(ROOT.glob(pattern))] == []


def test_each_script_for_any_python3_has_an_oldest_version():
    sources = (path for top in ROOT.glob("[a-z]*/") for path in top.rglob("*.py"))
    own = (path for path in sources if path.relative_to(ROOT).parts[0] not in ("build", "dist"))
    scripts = {x for x in own if x.read_bytes().startswith(b"#!") and "node_modules" not in x.parts}
    assert SCRIPT in scripts
    assert scripts <= MINOR_VERSIONS.keys()


def test_the_served_script_states_its_oldest_version():
    assert re.findall(r"on Python\s+3\.(\d+)", SCRIPT.read_text()) == [str(MINOR_VERSIONS[SCRIPT])]


@each_file
def test_a_file_has_the_syntax_of_its_oldest_version(path):
    ast.parse(path.read_text(), feature_version=(3, MINOR_VERSIONS[path]))


@pytest.mark.long
@each_file
def test_the_oldest_interpreter_compiles_a_file_and_has_its_standard_imports(path):
    program = """if True:
        import ast, sys
        tree = ast.parse(sys.stdin.read())
        compile(tree, "file", "exec")
        for node in tree.body:
            if isinstance(node, (ast.Import, ast.ImportFrom)):
                name = getattr(node, "module", node.names[0].name)
                if name.partition(".")[0] in sys.argv:
                    exec(ast.unparse(node))
    """
    run(path, "-c", program, *sys.stdlib_module_names, input=path.read_text())


@pytest.mark.long
def test_the_served_script_runs_on_its_oldest_interpreter(tmp_path):
    script = tmp_path / "rabbitmqadmin"
    with broker(management={"listeners": ["127.0.0.1:0"]}) as running:
        url = running.management_url.replace("guest:guest@", "")
        with urllib.request.urlopen(f"{url}/cli/rabbitmqadmin", timeout=WAIT_S) as answer:
            script.write_bytes(answer.read())
        for typed, said in (
            ("queues declare --name jobs", "queue declared"),
            ("publish routing_key=jobs payload=hello", "Message published"),
            ("-f tsv -q list queues name", "jobs"),
            ("get queue=jobs", "hello"),
            ("export all.json", "Exported"),
            ("import all.json", "Uploaded"),
        ):
            assert said in run(SCRIPT, script, "-U", url, "-c", "", *typed.split(), cwd=tmp_path)
