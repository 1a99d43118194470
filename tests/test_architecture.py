"""The rules of the house, read off the source with `ast`.

A floor names only floors below it, or its own package; all but the highest are pure: no tasks,
sockets, files, threads, clock or randomness of their own. Each third-party package has its places.
Every module says what it is for, has tests and is used; functions and files stay readable.

The checks are functions on source text, and the last tests here prove that each can fail.
"""

from __future__ import annotations

import ast
import io
import re
import tokenize
from collections.abc import Iterator
from functools import lru_cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
PACKAGE = "amqbroker"
CLUSTER = "amqbroker.cluster"

# The floors from the lowest, with what is on each. A module that is not named is where its package
# is. Those of the highest floor, the edges, may import each other.
FLOORS = (
    (
        *("amqbroker", "amqbroker.errors", "amqbroker.message", "amqbroker.patterns"),
        *("amqbroker.config", "amqbroker.redaction", "amqbroker.log", "amqbroker.timers"),
        *("amqbroker.releases", "amqbroker.spelling", "amqbroker.traffic", "amqbroker.values"),
    ),
    ("amqbroker.wire", "amqbroker.exchanges", "amqbroker.auth", "amqbroker.store"),
    ("amqbroker.queues",),
    ("amqbroker.core",),
    ("amqbroker.sessions",),
    ("amqbroker.transfer",),
    ("amqbroker.management", "amqbroker.cluster"),
    ("amqbroker.node",),
    (
        *("amqbroker.admin", "amqbroker.api", "amqbroker.server"),
        *("amqbroker.store.backup", "amqbroker.store.files"),
        *("amqbroker.store.open_file", "amqbroker.store.writer"),
        *("amqbroker.cli", "amqbroker.__main__"),
        *("amqbroker.testing", "amqbroker.pytest_plugin"),
        *("amqbroker.cluster.membership.coordinator", "amqbroker.cluster.membership.in_memory"),
        "amqbroker.cluster.membership.zookeeper",
        "amqbroker.cluster.membership.zookeeper_session",
    ),
)
FLOOR_OF = {name: floor for floor, names in enumerate(FLOORS) for name in names}
EDGES = len(FLOORS) - 1

# The layers of the cluster from the lowest. A module uses those below its own, and its folder.
LAYERS = (
    *("links", "membership", "definitions", "replication", "clients"),
    *("new_leader", "claims", "failover", "handover", "cluster", "gateway", "broker", "join"),
)

# What a module names of a floor above its own, for type checkers only: the broker has the lists of
# what is connected to it.
UPWARDS = {
    "amqbroker.core.broker": {
        "amqbroker.sessions.channel.Channel",
        "amqbroker.sessions.client.Client",
        "amqbroker.sessions.reply_to.ReplyConsumer",
    }
}

# Where a third-party module may be imported: by these modules, and what is in them.
THIRD_PARTY = {
    "pamqp": ["amqbroker.wire"],
    # What the parser hands to a connection: a decoded method, by its base class alone.
    "pamqp.base": [
        *("amqbroker.wire", "amqbroker.sessions", "amqbroker.management.session"),
        "amqbroker.admin.commands.topology",
    ],
    "msgspec": ["amqbroker.config", "amqbroker.api.http", "amqbroker.testing.brokers"],
    "aiohttp": ["amqbroker.api.bodies", "amqbroker.api.server", "amqbroker.api.sockets"],
    "prometheus_client": ["amqbroker.api.metrics"],
    "psutil": ["amqbroker.server.monitor"],
    "pcre2": ["amqbroker.patterns"],
    "yaml": ["amqbroker.config"],
    "anyio": [
        *("amqbroker.admin", "amqbroker.api", "amqbroker.server", "amqbroker.testing"),
        *("amqbroker.store.files", "amqbroker.store.writer"),
    ],
    "kazoo": [
        "amqbroker.cluster.membership.zookeeper",
        "amqbroker.cluster.membership.zookeeper_session",
    ],
    "aiofiles": ["amqbroker.store.files"],
    "click": ["amqbroker.cli"],
    "tabulate": ["amqbroker.cli"],
    "pythonjsonlogger": ["amqbroker.server.logs"],
    "pytest": ["amqbroker.pytest_plugin"],
    "librt": ["amqbroker"],
    "mypy_extensions": ["amqbroker"],
}

# Modules that reach out of the process, or differ from run to run.
IMPURE = {
    *("asyncio", "concurrent", "contextvars", "multiprocessing", "queue", "sched", "threading"),
    *("ctypes", "fcntl", "mmap", "os", "pathlib", "shutil", "subprocess", "sys", "tempfile"),
    *("select", "selectors", "signal", "socket", "socketserver", "ssl"),
    *("calendar", "datetime", "random", "secrets", "time", "uuid"),
}
# Timestamps as values; `random.Random` as the type of a generator that the caller made.
PURE_NAMES = {"datetime.datetime", "datetime.timedelta", "datetime.UTC", "random.Random"}
IMPURE_CALLS = {"open", "input", "breakpoint", "getLogger", "now", "utcnow", "today", "Random"}

NOTES = re.compile(r"\b(FIXME|TODO|XXX|HACK)\b")
FUNCTION_LINES_MAX = 70
FILE_LINES_MAX = 900

# Modules that no module imports: they are started, or imported by their names.
STARTED = {
    *("amqbroker.api.server", "amqbroker.cli.rabbitmqadmin"),
    *("amqbroker.__main__", "amqbroker.pytest_plugin"),
    *("amqbroker.cli.ctl.group", "amqbroker.cli.rabbitmq.tool", "amqbroker.cli.journal"),
    *("amqbroker.management.users", "amqbroker.management.vhosts"),
}

# Modules without a test file of their own name, and the file that tests them.
TESTED_BY = {
    "api/api.py": "api/test_server.py",
    "api/connections.py": "api/test_nodes.py",
    "api/metric_table.py": "api/test_metrics.py",
    "api/pages.py": "api/test_server.py",
    "api/routes.py": "api/test_access.py",
    "api/samples.py": "api/test_nodes.py",
    "api/http.py": "api/test_server.py",
    "queues/state_names.py": "queues/test_states.py",
    "queues/watermark.py": "cluster/test_watermark.py",
    "sessions/commit_wait.py": "cluster/test_watermark.py",
    "admin/commands/diagnostics.py": "api/test_attention.py",
    "admin/commands/topology.py": "api/test_topology.py",
    "server/protocol.py": "server/test_connection.py",
    "store/open_file.py": "store/test_files.py",
    "cli/ctl/cluster.py": "server/cluster/test_service.py",
    "cli/critical_queues.py": "server/cluster/test_service.py",
    "core/delay_queues.py": "cluster/test_delay_queues.py",
    "testing/broker_thread.py": "test_testing.py",
    "cluster/broker.py": "cluster/test_sessions.py",
    "cluster/claims.py": "cluster/test_mirrored.py",
    "cluster/clients/forwarding.py": "cluster/clients/test_outgoing.py",
    "cluster/clients/remote_sessions.py": "cluster/test_sessions.py",
    "cluster/definitions/commit.py": "cluster/definitions/test_log.py",
    "cluster/definitions/deletions.py": "cluster/test_sessions.py",
    "cluster/definitions/host.py": "cluster/test_members.py",
    "cluster/failover.py": "cluster/test_mirrored.py",
    "cluster/handover.py": "cluster/test_mirrored.py",
    "cluster/join.py": "cluster/test_sessions.py",
    "cluster/links/packing.py": "cluster/links/test_packets.py",
    "cluster/links/protocol.py": "cluster/test_members.py",
    "cluster/membership/in_memory.py": "cluster/membership/test_coordinator.py",
    "cluster/membership/in_sync.py": "cluster/definitions/test_log.py",
    "cluster/membership/nodes.py": "cluster/test_members.py",
    "cluster/membership/status.py": "cluster/test_alarms.py",
    "cluster/new_leader.py": "cluster/test_mirrored.py",
    "cluster/gateway.py": "cluster/test_sessions.py",
    "cluster/replication/append.py": "cluster/test_mirrored.py",
    "cluster/replication/critical_queues.py": "cluster/replication/test_reports.py",
    "cluster/replication/mirror.py": "cluster/test_mirrored.py",
    "cluster/replication/placement.py": "cluster/test_mirrored.py",
    "cluster/replication/publish_numbers.py": "cluster/clients/test_outgoing.py",
    "core/apply_definitions.py": "cluster/test_apply_definitions.py",
    "queues/replicator.py": "cluster/test_mirrored.py",
    "queues/replica.py": "cluster/test_mirrored.py",
    "queues/placement.py": "cluster/test_mirrored.py",
    "sessions/leader_changes.py": "cluster/test_mirrored.py",
    "store/encoding.py": "store/test_journal.py",
    "store/pending_numbers.py": "cluster/replication/test_publish_numbers.py",
    "store/observer.py": "cluster/test_mirrored.py",
    "core/cluster_api.py": "cluster/test_sessions.py",
    "core/settings_changes.py": "management/test_queue_settings.py",
    "core/read_definitions.py": "core/test_recovery.py",
    "sessions/remote_sessions.py": "cluster/test_sessions.py",
    "sessions/proxies.py": "cluster/test_sessions.py",
    "queues/discard.py": "core/test_dead_lettering.py",
    "admin/commands/cluster.py": "admin/test_dispatch.py",
    "cli/rabbitmq/changes.py": "cli/rabbitmq/test_tool.py",
    "cli/rabbitmq/command.py": "cli/rabbitmq/test_tool.py",
    "management/plugins.py": "cli/rabbitmq/test_plugins.py",
    "admin/commands/lists.py": "admin/commands/test_queues.py",
    "core/events.py": "semantics/test_events.py",
    "core/work.py": "sessions/test_pending_commands.py",
    "sessions/events.py": "semantics/test_events.py",
    "sessions/tracing.py": "semantics/test_tracing.py",
    "store/batch.py": "store/test_journal.py",
    "store/snapshot.py": "store/test_backlog.py",
    "management/definitions/plan.py": "management/definitions/test_importer.py",
    "testing/brokers.py": "test_testing.py",
    "__main__.py": "cli/test_serve.py",
    "pytest_plugin.py": "test_testing.py",
}


def sources(*folders: str) -> list[Path]:
    """Every Python file in these folders of the repository."""
    return [
        file
        for folder in folders
        for file in sorted((ROOT / folder).rglob("*.py"))
        if not {"node_modules", "build", ".venv"}.intersection(file.parts)
    ]


MODULES = sources(PACKAGE)


def module_name(file: Path) -> str:
    """`amqbroker/wire/frames.py` is amqbroker.wire.frames."""
    parts = file.relative_to(ROOT).with_suffix("").parts
    return ".".join(part for part in parts if part != "__init__")


def floor_of(module: str) -> int:
    """The floor of a module of ours."""
    while module not in FLOOR_OF:
        module = module.rpartition(".")[0]
    return FLOOR_OF[module]


def layer_of(module: str) -> int:
    """The layer of a module of the cluster; all others are below."""
    parts = module.split(".")
    return LAYERS.index(parts[2]) if parts[1:2] == ["cluster"] and len(parts) > 2 else -1


def room_of(module: str) -> str:
    """The package in which a module lies, or the module itself at the top."""
    return ".".join(module.split(".")[:2])


@lru_cache(maxsize=1)
def parsed(text: str) -> ast.Module:
    """The same file is looked through for several rules."""
    return ast.parse(text)


@lru_cache(maxsize=1)
def nodes_of(tree: ast.Module) -> list[ast.AST]:
    """All that is in a file."""
    return list(ast.walk(tree))


def imports_of(tree: ast.Module, *, for_types: bool = False) -> Iterator[tuple[str, int]]:
    """Every imported name, `a.b` for `from a import b`; those for type checkers only if asked."""
    skipped: set[ast.AST] = set()
    for node in nodes_of(tree):
        if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test):
            skipped.update(child for part in node.body for child in ast.walk(part))
        if node in skipped and not for_types:
            continue
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"line {node.lineno}: relative import"
            yield from ((f"{node.module}.{alias.name}", node.lineno) for alias in node.names)


def within(name: str, package: str) -> bool:
    """Whether `name` is `package` or in it."""
    return name == package or name.startswith(f"{package}.")


def import_problems(module: str, text: str) -> list[str]:
    """Imports upwards, across, and of third-party packages out of their place.

    Of our own those for type checkers count, too: who names a class has to know it.
    """
    problems = []
    tree = parsed(text)
    for name, line in imports_of(tree, for_types=True):
        if within(name, PACKAGE) and name not in UPWARDS.get(module, ()):
            here, there = floor_of(module), floor_of(name)
            same_room = room_of(module) == room_of(name) or there == here == EDGES
            if there > here or (there == here != 0 and not same_room):
                problems.append(f"line {line}: floor {here} imports {name}, floor {there}")
            elif there < EDGES and here < EDGES and layer_of(name) > layer_of(module) >= 0:
                problems.append(f"line {line}: imports {name}, a higher layer of the cluster")
    for name, line in imports_of(tree):
        known = [package for package in THIRD_PARTY if within(name, package)]
        if known:
            places = THIRD_PARTY[max(known, key=len)]
            if not any(within(module, place) for place in places):
                problems.append(f"line {line}: {name} is only for {', '.join(places)}")
    return problems


def purity_problems(text: str) -> list[str]:
    """What a pure module must not do."""
    tree = parsed(text)
    problems = [
        f"line {line}: imports {name}"
        for name, line in imports_of(tree)
        if name.split(".")[0] in IMPURE and name not in PURE_NAMES
    ]
    for node in nodes_of(tree):
        if isinstance(node, ast.AsyncFunctionDef | ast.Await | ast.AsyncFor | ast.AsyncWith):
            problems.append(f"line {node.lineno}: async")
        elif isinstance(node, ast.Call):
            called = _name_of(node.func)
            if called in IMPURE_CALLS and not _is_attribute_of_self(node.func):
                problems.append(f"line {node.lineno}: calls {called}()")
    return problems


def _name_of(function: ast.expr) -> str:
    if isinstance(function, ast.Attribute):
        return function.attr
    return function.id if isinstance(function, ast.Name) else ""


def _is_attribute_of_self(function: ast.expr) -> bool:
    return ast.unparse(function).startswith("self.")


def size_problems(text: str) -> list[str]:
    """Functions and files that are too long to be read at one go."""
    problems = []
    lines = text.count("\n")
    if lines > FILE_LINES_MAX:
        problems.append(f"{lines} lines")
    for node in nodes_of(parsed(text)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if length > FUNCTION_LINES_MAX:
                problems.append(f"line {node.lineno}: {node.name} has {length} lines")
    return problems


def word_problems(text: str) -> list[str]:
    """Notes to oneself, and modules that do not say what they are for."""
    problems = [] if ast.get_docstring(parsed(text)) else ["no docstring"]
    if NOTES.search(text) is None:
        return problems
    for token in tokenize.generate_tokens(io.StringIO(text).readline):
        if token.type == tokenize.COMMENT and NOTES.search(token.string):
            problems += [f"line {token.start[0]}: {token.string}"]
    return problems


def print_problems(text: str) -> list[str]:
    """Output that is neither the log nor the command line's."""
    return [
        f"line {node.lineno}: print"
        for node in nodes_of(parsed(text))
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id == "print"
    ]


def by_path(file: Path) -> str:
    return str(file.relative_to(ROOT))


def test_every_package_has_a_floor() -> None:
    """One without would be taken for a part of the lowest."""
    assert {room_of(module_name(file)) for file in MODULES} - FLOOR_OF.keys() == set()


def module_problems(file: Path, text: str) -> list[str]:
    """What a module of the package must not do."""
    name = module_name(file)
    problems = import_problems(name, text) + print_problems(text)
    return problems + purity_problems(text) if floor_of(name) < EDGES else problems


@pytest.mark.parametrize(
    "file", sources(PACKAGE, "tests", "interop", "fuzz", "benchmarks", "examples"), ids=by_path
)
def test_files_keep_the_rules(file: Path) -> None:
    text = file.read_text(encoding="utf-8")
    if text or file.name != "__init__.py":
        assert size_problems(text) + word_problems(text) == []
        assert file not in MODULES or module_problems(file, text) == []


def test_no_modules_of_the_cluster_import_each_other() -> None:
    known = {module_name(file): file for file in MODULES if within(module_name(file), CLUSTER)}
    graph: dict[str, set[str]] = {}
    for module, file in known.items():
        tree = ast.parse(file.read_text(encoding="utf-8"))
        names = {name for name, _ in imports_of(tree, for_types=True)}
        graph[module] = {other for other in known if any(within(name, other) for name in names)}
        graph[module] -= {module, *(other for other in known if within(module, other))}
    TopologicalSorter(graph).prepare()


def test_every_module_has_its_tests() -> None:
    missing = []
    for file in MODULES:
        path = file.relative_to(ROOT / PACKAGE)
        own = path.with_name(f"test_{path.name}")
        test = TESTED_BY.get(path.as_posix(), own.as_posix())
        is_tested = (ROOT / "tests" / own).exists() or (ROOT / "tests" / test).exists()
        if file.name != "__init__.py" and not is_tested:
            missing.append(test)
    assert missing == []


def test_the_table_of_exceptions_names_modules_that_exist() -> None:
    assert [path for path in TESTED_BY if not (ROOT / PACKAGE / path).exists()] == []
    assert [name for name in STARTED if not (ROOT / f"{name.replace('.', '/')}.py").exists()] == []


def test_comments_name_files_that_exist() -> None:
    folders = [PACKAGE, "tests", "benchmarks", "interop", "fuzz"]
    files = [ROOT / "setup.py", *(file for each in folders for file in (ROOT / each).rglob("*.py"))]
    known = [f"/{file.relative_to(ROOT)}" for file in files]
    for module in MODULES:
        for name in re.findall(r"[\w/]+\.py\b", module.read_text(encoding="utf-8")):
            assert any(file.endswith(f"/{name}") for file in known), f"{module}: {name}"


def test_every_module_is_used() -> None:
    used = set(STARTED)
    for file in MODULES:
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                used.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                used.add(str(node.module))
                used.update(f"{node.module}.{alias.name}" for alias in node.names)
    unused = [
        name
        for name in map(module_name, MODULES)
        if name not in used and not any(within(other, name) for other in used)
    ]
    assert unused == []


@pytest.mark.parametrize(
    ("module", "text"),
    [
        ("amqbroker.wire.frames", "from amqbroker.core import queue"),
        ("amqbroker.wire.frames", "import amqbroker.server.startup"),
        ("amqbroker.wire.frames", "from amqbroker.exchanges.base import Table"),
        ("amqbroker.store.journal", "from amqbroker.store.files import open_data_folder"),
        ("amqbroker.config.load", "def f():\n    from amqbroker import cli"),
        ("amqbroker.exchanges.topic", "import pamqp.commands"),
        ("amqbroker.cluster.links.link", "from amqbroker.cluster.membership.nodes import Nodes"),
        ("amqbroker.cluster.failover", "from amqbroker.cluster import gateway"),
        ("amqbroker.sessions.client", "from pamqp import commands"),
        ("amqbroker.sessions.client", "import anyio"),
        ("amqbroker.server.runner", "import yaml"),
        (
            "amqbroker.queues.queue",
            "if TYPE_CHECKING:\n    from amqbroker.core.broker import Broker",
        ),
    ],
)
def test_a_wrong_import_is_found(module: str, text: str) -> None:
    assert len(import_problems(module, text)) == 1


@pytest.mark.parametrize(
    ("module", "text"),
    [
        ("amqbroker.sessions.client", "from amqbroker.queues.queue import Queue"),
        ("amqbroker.cluster.failover", "from amqbroker.cluster.links import protocol"),
        ("amqbroker.sessions.client", "from amqbroker.wire import frames"),
        ("amqbroker.sessions.client", "from pamqp.base import Frame"),
        ("amqbroker.server.startup", "from amqbroker.store.files import open_data_folder"),
        ("amqbroker.cli", "from amqbroker import logs"),
        ("amqbroker.message", "from mypy_extensions import i64"),
        ("amqbroker.queues.queue", "if TYPE_CHECKING:\n    from pamqp.common import FieldTable"),
        (
            "amqbroker.core.broker",
            "if TYPE_CHECKING:\n    from amqbroker.sessions.client import Client",
        ),
    ],
)
def test_a_right_import_passes(module: str, text: str) -> None:
    assert import_problems(module, text) == []


@pytest.mark.parametrize(
    "text",
    [
        "import time",
        "from os import path",
        "from random import choice",
        "async def f(): pass",
        "f = open('x')",
        "moment = datetime.now()",
        "log = logging.getLogger('x')",
        "generator = Random(1)",
    ],
)
def test_impurity_is_found(text: str) -> None:
    assert len(purity_problems(text)) == 1


def test_length_words_and_print_are_found() -> None:
    body = "    pass\n" * FUNCTION_LINES_MAX
    assert size_problems(f"def f():\n{body}") == ["line 1: f has 71 lines"]
    assert size_problems("\n" * (FILE_LINES_MAX + 1)) == ["901 lines"]
    assert word_problems("x = 1  # TO" + "DO later\n") == [
        "no docstring",
        "line 1: # TO" + "DO later",
    ]
    assert print_problems("print('x')") == ["line 1: print"]
