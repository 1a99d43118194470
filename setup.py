"""Builds the wheel: the pure floors are compiled to C by mypyc, everything else stays Python.

Compiled and interpreted are the same source and behave the same; compiled is 30 times faster.
Without a C compiler (or if compiling fails) the package is installed interpreted. pip hides the
warning, so the package keeps the reason, and the broker names it (REASON_FILE).

    AMQBROKER_PURE=1              do not compile ("first": `make run` does it later)
    AMQBROKER_REQUIRE_COMPILED=1  a build that cannot compile is an error
    AMQBROKER_OPT_LEVEL=0..3      how hard the C compiler tries (1), but for HOT

Editable installs are interpreted; `make compile` compiles in place.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py
from setuptools.errors import CompileError, LinkError

PACKAGE = "amqbroker"
# The same name as in amqbroker/__init__.py, which must not be imported here.
REASON_FILE = "interpreted.txt"
COMPILED = (
    "errors.py",
    "log.py",
    "message.py",
    "patterns.py",
    "releases.py",
    "spelling.py",
    "timers.py",
    "traffic.py",
    "values.py",
    "auth",
    "cluster",
    "core",
    "exchanges",
    "node.py",
    "queues",
    "server/connection.py",
    "server/runner.py",
    "sessions",
    "store",
    "transfer",
    "wire",
)
# Edges that lie in a compiled package, and classes that mypyc cannot make.
INTERPRETED = (
    *("cluster/membership/coordinator.py", "cluster/membership/in_memory.py"),
    *("cluster/membership/zookeeper.py", "cluster/membership/zookeeper_session.py"),
    *("store/backup.py", "store/files.py", "wire/methods.py"),
)

PURE = os.environ.get("AMQBROKER_PURE")
REQUIRED = bool(os.environ.get("AMQBROKER_REQUIRE_COMPILED"))
OPT_LEVEL = os.environ.get("AMQBROKER_OPT_LEVEL", "1")

# What each message goes through. The C compiler tries its best with these modules, and gets them in
# one piece with the functions that mypyc's code calls, so that it can put small ones where they are
# used.
HOT = (
    "message",
    "queues.consumers",
    "queues.entry",
    "queues.line",
    "queues.queue",
    "queues.ready",
    "queues.unacked",
    "sessions.channel",
    "sessions.client",
    "sessions.confirms",
    "sessions.consumer",
    "sessions.publishing",
    "sessions.settling",
    "store.queue_log",
    "wire.outbox",
    "wire.parser",
    "wire.properties",
    "wire.writer",
)
HOT_PIECE = "hot.c"
HOT_OPTION = "-O3"
# How much generated C code one run of the compiler gets of all others.
PIECE_BYTES = 1_000_000
# All that the few lines need by which one module is known. To read Python.h takes ten times as long
# as to compile them, and there is a file for each module.
PYTHON_HEADER = "#include <Python.h>\n"
MODULE_HEADER = """
typedef struct _object PyObject;
#define PyMODINIT_FUNC __attribute__((visibility("default"))) PyObject *
#define NULL ((void *)0)
#define Py_DECREF Py_DecRef
void Py_DecRef(PyObject *);
PyObject *Py_BuildValue(const char *, ...);
PyObject *PyImport_ImportModuleLevel(const char *, PyObject *, PyObject *, PyObject *, int);
PyObject *PyObject_GetAttrString(PyObject *, const char *);
void *PyCapsule_GetPointer(PyObject *, const char *);
void PyErr_Clear(void);
"""
# Calls between the pieces are direct, and nobody reads warnings about generated code.
COMPILER_OPTIONS = ("-fvisibility=hidden", "-w")

BUILDING = {"bdist_wheel", "build", "build_ext", "install"}


def modules() -> list[str]:
    """The files that mypyc compiles."""
    files: list[str] = []
    for name in COMPILED:
        path = Path(PACKAGE, name)
        sources = [path] if path.suffix else sorted(path.rglob("*.py"))
        files += [str(source) for source in sources if source.name != "__init__.py"]
    return [file for file in files if file not in {str(Path(PACKAGE, n)) for n in INTERPRETED}]


# Why the package is not compiled. Not only the broker's log tells it, so it says what to do.
reasons: list[str] = []


def give_up(why: str) -> None:
    """Go on interpreted, unless compiled modules are insisted on."""
    if REQUIRED:
        sys.exit(f"amqbroker: cannot compile: {why}")
    reasons.append(why)
    sys.stderr.write(f"amqbroker: WARNING: not compiled, which is 30 times slower: {why}\n")


def obstacle() -> str:
    """What is missing to compile; nothing if all is there."""
    # setuptools' own copy of distutils; Python has had none since 3.12.
    from distutils.ccompiler import new_compiler
    from distutils.sysconfig import customize_compiler, get_python_inc

    compiler = new_compiler()
    customize_compiler(compiler)
    with tempfile.TemporaryDirectory() as folder:
        probe = Path(folder, "probe.c")
        for code, missing in (("int x;\n", "C compiler"), (PYTHON_HEADER, "Python.h")):
            probe.write_text(code)
            try:
                compiler.compile([str(probe)], output_dir=folder, include_dirs=[get_python_inc()])
            except (CompileError, OSError):
                return f"there was no {missing}; `apt install python3-dev gcc`, then install again"
    return ""


def extensions() -> list[Extension]:
    """The compiled modules: one C library, so that calls between them are C calls."""
    if not BUILDING.intersection(sys.argv):
        return []
    if PURE and PURE != "first":
        reasons.append("AMQBROKER_PURE was set; install again without it")
        return []
    missing = obstacle()
    if PURE and not missing:
        reasons.append("`make run` compiles it now, for the next start")
        return []
    if missing:
        give_up(missing)
        return []
    try:
        from mypyc.build import mypycify

        # An empty --config-file: how strict we are with ourselves must not decide what builds.
        arguments = ["--config-file=", "--ignore-missing-imports", *modules()]
        made = mypycify(
            arguments,
            opt_level=OPT_LEVEL,
            debug_level="0",
            multi_file=True,
            group_name=PACKAGE,
        )
    except (ImportError, SystemExit) as error:
        give_up(f"mypyc: {error}")
        return []
    for extension in made:
        extension.extra_compile_args = [*extension.extra_compile_args, *COMPILER_OPTIONS]
    # The first one has all the code, the others are a few lines that make it known by their names.
    made[0].sources = in_pieces(made[0].sources)
    for extension in made[1:]:
        extension.sources = [shortened(source) for source in extension.sources]
    return made


def shortened(module: str) -> str:
    """This C file with MODULE_HEADER, unless it needs more."""
    code = Path(module).read_text()
    names = re.findall(r"\b(Py\w+)\s*\(", re.sub(r"//.*", "", code))
    if not all(name in MODULE_HEADER or name.startswith("PyInit_") for name in names):
        return module
    return write(Path(module).with_suffix(".short.c"), code.replace(PYTHON_HEADER, MODULE_HEADER))


def write(file: Path, code: str) -> str:
    """Give a file this code. What is as it was keeps its time, so that an up-to-date library is not
    made again."""
    if not file.exists() or file.read_text() != code:
        file.write_text(code)
    return str(file)


def in_pieces(sources: list[str]) -> list[str]:
    """The same C code in HOT_PIECE and files of one size: each file costs reading the same large
    headers."""
    codes = {Path(source).name: Path(source).read_text() for source in sources}
    hot = [f"__native_{PACKAGE}___{name.replace('.', '___')}.c" for name in HOT]
    hot += [name for name in codes if not name.startswith("__native")]
    # It takes longest, so it begins.
    pieces = {HOT_PIECE: "".join([codes.pop(name) for name in hot])}
    piece = ""
    for code in codes.values():
        if len(pieces.get(piece, "")) + len(code) > PIECE_BYTES or not piece:
            piece = f"piece{len(pieces)}.c"
        pieces[piece] = pieces.get(piece, "") + code
    folder = Path(sources[0]).parent
    return [write(folder / name, code) for name, code in pieces.items()]


class BuildPython(build_py):
    """build_py that says in the package why it is not compiled."""

    def run(self) -> None:
        """Copy the package, and add the reason if there is one."""
        super().run()
        if not self.editable_mode:
            keep_reason(Path(self.build_lib))


def keep_reason(folder: Path) -> None:
    """Write down why the package in this folder is not compiled."""
    if reasons:
        (folder / PACKAGE / REASON_FILE).write_text(reasons[0] + "\n", "utf-8")


class BuildExtensions(build_ext):
    """build_ext that leaves nothing half compiled."""

    def run(self) -> None:
        """Compile all modules, or none."""
        try:
            super().run()
        except (CompileError, LinkError, OSError) as error:
            for module in self.made():
                module.unlink(missing_ok=True)
            self.extensions.clear()
            give_up(f"the C compiler failed: {str(error).splitlines()[0]}")
            if not self.inplace:
                keep_reason(Path(self.build_lib))
        # Newer than their sources even if nothing had to be done: tests refuse stale modules.
        for module in self.made():
            os.utime(module)

    def build_extensions(self) -> None:
        """Use all cores; setuptools would compile the files of one extension one after another."""
        one_after_another = self.compiler.compile

        def compile_one(source: str, extra_postargs: list[str], **options: object) -> str:
            if Path(source).name == HOT_PIECE:
                extra_postargs = [*extra_postargs, HOT_OPTION]
            return one_after_another([source], extra_postargs=extra_postargs, **options)[0]

        def at_once(sources: list[str], **options: object) -> list[str]:
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                return list(pool.map(lambda source: compile_one(source, **options), sources))

        self.compiler.compile = at_once
        self.parallel = True
        super().build_extensions()

    def made(self) -> list[Path]:
        """The compiled modules, where this command puts them."""
        return [Path(self.get_ext_fullpath(extension.name)) for extension in self.extensions]


setup(ext_modules=extensions(), cmdclass={"build_ext": BuildExtensions, "build_py": BuildPython})
