"""The build fits the available CPUs and memory, or falls back to the interpreted broker."""

import ast
import os
import re
import subprocess
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
MIB = 1024 * 1024
LITTLE_MEMORY = {"cgroup/memory.max": 512 * MIB}
# Replaces mypyc with one prepared extension.
BUILD_ONE_EXTENSION = """
from setup import *
setup(
    name=PACKAGE,
    packages=[PACKAGE],
    ext_modules=[Extension("amqbroker.errors", ["errors.c"])],
    cmdclass={"build_ext": BuildExtensions, "build_py": BuildPython},
)
"""


def load(script):
    spec = spec_from_file_location("script", ROOT / script)
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(f"{text}\n")


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("AMQBROKER_PURE", raising=False)
    monkeypatch.delenv("AMQBROKER_BUILD_JOBS", raising=False)
    monkeypatch.delenv("AMQBROKER_REQUIRE_COMPILED", raising=False)
    monkeypatch.delenv("AMQBROKER_RELEASE_BUILD", raising=False)


@pytest.fixture
def script(monkeypatch):
    """Return setup.py on a machine with 16 CPUs, whose kernel files the test writes."""
    module = load("setup.py")
    module.MEMINFO = Path("proc/meminfo")
    module.CGROUP_FILES = [
        [name.removeprefix("/sys/fs/") for name in pair] for pair in module.CGROUP_FILES
    ]
    monkeypatch.setattr(os, "process_cpu_count", lambda: 16)
    monkeypatch.setattr(sys, "argv", ["setup.py", "bdist_wheel"])
    monkeypatch.setenv("CC", "true")
    return module


@pytest.mark.parametrize(
    ("files", "jobs"),
    [
        ({}, 16),
        ({"proc/meminfo": "MemFree: 1 kB\nMemAvailable:   1280000 kB"}, 3),
        ({"cgroup/memory.max": "max"}, 16),
        ({"cgroup/memory/memory.limit_in_bytes": 1024 * MIB}, 2),
        (LITTLE_MEMORY, 1),
    ],
)
def test_the_tightest_limit_sets_the_number_of_jobs(script, files, jobs):
    write(files)
    assert script.job_count() == jobs
    script.JOBS = "5"
    assert script.job_count() == 5


@pytest.mark.parametrize(
    ("limit", "counters"),
    [
        ("cgroup/memory/memory.limit_in_bytes", "rss shmem total_cache total_rss total_shmem"),
        ("cgroup/memory.max", "anon anon_thp file shmem"),
    ],
)
def test_a_cgroups_used_memory_counts_but_its_page_cache_does_not(script, limit, counters):
    usage = "\n".join(f"{name} {100 * MIB}" for name in counters.split())
    write({limit: 1000 * MIB, Path(limit).with_name("memory.stat"): usage})
    assert script.available_mib() == 800


def test_with_too_little_memory_only_a_required_compilation_is_tried(script):
    write(LITTLE_MEMORY)
    assert script.extensions() == []
    assert script.reasons[0].startswith("only 512 MiB of memory was available")
    script.REQUIRED = True
    assert script.missing_prerequisite() == ""


@pytest.mark.parametrize(
    "mypyc", ["import os; os.kill(os.getpid(), 9)", "raise MemoryError"], ids=["killed", "error"]
)
def test_a_failure_of_mypyc_ends_only_a_required_compilation(script, mypyc):
    reason = "mypyc failed; check that 800 MiB"
    write({"child.py": mypyc})
    script.__file__ = "child.py"
    assert script.extensions() == []
    assert script.reasons[0].startswith(reason)
    script.REQUIRED = True
    with pytest.raises(SystemExit, match=reason):
        script.extensions()


@pytest.mark.long
@pytest.mark.parametrize("compiler", ["kill -9 $$", "echo error: bad"], ids=["killed", "error"])
def test_make_run_reports_a_failure_of_the_c_compiler_and_keeps_no_wheel(compiler, capsys):
    reason = "failed; check that 800 MiB"
    run = load("tools/run.py")
    installed = Path("venv/lib/python3/site-packages", run.REASON_FILE)
    write({"amqbroker/__init__.py": "", "errors.c": "", installed: ""})
    write({"cc": f"{compiler} >&2; exit 1"})

    def pip(*_):
        command = [sys.executable, "-c", BUILD_ONE_EXTENSION, "bdist_wheel", "-dwheels/unchecked"]
        variables = {"CC": "sh cc", "PYTHONPATH": str(ROOT)}
        subprocess.run(command, env=os.environ | variables, check=True)

    run.VENV, run.WHEELS, run.pip = Path("venv"), Path("wheels"), pip
    run.source_digest = lambda: "digest"
    run.build_wheel("digest")
    assert f"Not compiled: the C compiler {reason}" in capsys.readouterr().out
    assert reason in installed.read_text()
    assert not Path("wheels/digest").exists()


DEALLOCATOR = """
{
    CPy_TRASHCAN_BEGIN(self, Message_dealloc)
    Message_clear(self);
    Py_TYPE(self)->tp_free(self);
    CPy_TRASHCAN_END(self)
}"""


@pytest.mark.parametrize(
    ("code", "edit"), [("", "ACYCLIC_TRASHCAN"), (DEALLOCATOR, "HOT_PRELUDE")], ids=["none", "one"]
)
def test_only_a_release_build_fails_if_an_edit_matches_nothing(script, code, edit):
    script.HOT, script.ONLY = ["message"], None
    sources = {"__native_amqbroker___message.c": code, "misc_ops.c": script.DEPRECATED_THROW}
    write(sources)
    assert script.merge_sources(list(sources)) == [script.HOT_PIECE]
    script.RELEASE = True
    with pytest.raises(SystemExit, match=edit):
        script.merge_sources(list(sources))


def test_a_release_build_refuses_a_mypy_that_is_not_pinned(script):
    pytest.importorskip("mypyc")
    write({"constraints.txt": "mypy==1.0"})
    script.RELEASE = True
    with pytest.raises(SystemExit, match="needs the mypy of constraints"):
        script.generate_c()


def test_no_interpreted_class_inherits_from_a_compiled_one(script, monkeypatch):
    """Python accepts such a class, and the compiled broker fails when it creates an instance."""
    monkeypatch.chdir(ROOT)
    compiled = {file.removesuffix(".py").replace("/", ".") for file in script.modules()}
    for file in Path("amqbroker").rglob("*.py"):
        if ".".join(file.with_suffix("").parts) in compiled:
            continue
        nodes = list(ast.walk(ast.parse(file.read_text(encoding="utf-8"))))
        origins = {
            alias.asname or alias.name: (node.module, alias.name)
            for node in nodes
            if isinstance(node, ast.ImportFrom) and node.module in compiled
            for alias in node.names
        }
        bases = (base for node in nodes if isinstance(node, ast.ClassDef) for base in node.bases)
        for module, name in filter(None, (origins.get(ast.unparse(base)) for base in bases)):
            source = Path(module.replace(".", "/") + ".py").read_text(encoding="utf-8")
            allows = re.search(rf"@mypyc_attr\(.*\)\nclass {name}\b", source)
            assert allows, f"{file} inherits from the compiled class {name}"
