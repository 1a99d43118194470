"""Starts a broker from its configuration, and stops it cleanly.

Order of a start: data folder (locked, recovered), listeners, ready. Order of a stop: no new
connections, 320 to every client, what they sent is on disk, the folder is marked clean. A start
fails as a whole: nothing serves half.
"""

from __future__ import annotations

import ctypes
import gc
import logging
import resource
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from random import Random
from socket import gethostname
from typing import Final

import anyio
import anyio.lowlevel

from amqbroker import __version__, build, slowness
from amqbroker.admin.commands.access import AccessCommands
from amqbroker.admin.commands.alarm_limits import AlarmLimits
from amqbroker.admin.commands.application import add_application_commands
from amqbroker.admin.commands.definitions import Definitions
from amqbroker.admin.commands.diagnostics import DiagnosticCommands
from amqbroker.admin.commands.health import Health
from amqbroker.admin.commands.leases import LeaseCommands
from amqbroker.admin.commands.maintenance import Maintenance
from amqbroker.admin.commands.moves import MoveCommands
from amqbroker.admin.commands.node import NodeCommands
from amqbroker.admin.commands.queues import QueueCommands
from amqbroker.admin.commands.reload import ConfigCommands
from amqbroker.admin.commands.statistics import Statistics
from amqbroker.admin.commands.topology import TopologyCommands
from amqbroker.admin.control import ControlServer
from amqbroker.api.listeners import HttpListeners
from amqbroker.config import Config
from amqbroker.errors import DiskError
from amqbroker.node import Node
from amqbroker.server import logs
from amqbroker.server.application import Application
from amqbroker.server.cluster.service import ClusterService, Environment, Place
from amqbroker.server.definitions_file import DefinitionsError, import_file
from amqbroker.server.guest import warn_of_guest
from amqbroker.server.listeners import ConfiguredError, Listeners, StartError
from amqbroker.server.monitor import ResourceMonitor, resident_bytes, set_limits
from amqbroker.server.reload import ConfigReloader, Reread
from amqbroker.server.runner import Runner
from amqbroker.server.service_manager import notify_ready
from amqbroker.server.stalled import Stalled
from amqbroker.server.tasks import start
from amqbroker.store.files import DataFolder, open_data_folder

__all__ = ["ConfiguredError", "StartError", "run", "serve"]

# A queue full of messages is millions of objects that are no garbage: collections are rare and
# start late.
GC_THRESHOLDS: Final = (50_000, 20, 50)
# How long clients have to answer connection.close when the broker stops.
CLOSE_TIMEOUT_S: Final = 3.0
DRAIN_TIMEOUT_S: Final = 10.0
# What a broker has open before anybody connects, and some more.
FILES_MIN: Final = 32
# OPEN_MAX of macOS, which accepts this soft limit even if it refuses the hard one.
FILES_PORTABLE: Final = 10_240

OUTSIDE: Final = Environment()

logger = logging.getLogger("amqbroker")

# From malloc.h.
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
# Without it every 64 KiB body is a system call and sixteen page faults: a third of the processor
# time of such messages, and half of that of bodies of 16 MiB. What stays free is given back within
# seconds (monitor.py).
KEPT_FREE_BYTES: Final = 64 * 1024 * 1024
# The most that glibc takes.
MAPPED_FROM_BYTES: Final = 32 * 1024 * 1024


def run(config: Config, reread: Reread | None = None) -> int:
    """Serve until SIGTERM or Ctrl-C; the exit code. Raises StartError.

    `reread` reads the configuration again, for SIGHUP and `amqbroker ctl reload`.
    """
    raise_file_limit()
    failure: StartError | None = None
    try:
        anyio.run(
            _serve_until_signal,
            config,
            reread,
            backend="asyncio",
            backend_options={"use_uvloop": find_spec("uvloop") is not None},
        )
    except* (StartError, DiskError) as group:
        # Raised in here it would be in a group itself, before Python 3.11.4.
        error = first_of(group)
        failure = error if isinstance(error, StartError) else StartError(str(error))
    if failure is not None:
        raise failure
    return 0


def first_of(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """The first exception that is not a group."""
    error = group.exceptions[0]
    return first_of(error) if isinstance(error, BaseExceptionGroup) else error


async def _serve_until_signal(config: Config, reread: Reread | None) -> None:
    """Serve in a process of its own, which gets signals. Brokers in tests do without this."""
    gc.set_threshold(*GC_THRESHOLDS)
    keep_freed_memory()
    logs.name_no_callers()
    application = Application(config, reread)

    def ready(_listeners: Listeners) -> None:
        application.serves()
        notify_ready()
        # Nor need any collection look through it later.
        gc.freeze()
        gc.enable()
        if reason := slowness():
            logger.warning("this broker is %s", reason)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_obey_signals, application)
        while await application.must_start():
            # What is recovered are objects by the million that stay.
            gc.disable()
            try:
                await serve(
                    application.config,
                    on_ready=ready,
                    stop=application.stop,
                    application=application,
                )
            except (StartError, DiskError, BaseExceptionGroup) as error:
                if not application.bears(error):
                    raise
        tasks.cancel_scope.cancel()


async def _obey_signals(application: Application) -> None:
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        async for number in signals:
            if number == signal.SIGHUP:
                application.hang_up()
            else:
                logger.info("the broker stops on %s", signal.Signals(number).name)
                application.end()


async def serve(
    config: Config,
    *,
    on_ready: Callable[[Listeners], None],
    stop: anyio.Event,
    application: Application | None = None,
    close_timeout_s: float = CLOSE_TIMEOUT_S,
    outside: Environment = OUTSIDE,
) -> None:
    """Serve until `stop` is set. `on_ready` gets the listeners once clients can connect. A stop
    waits `close_timeout_s` for clients to answer connection.close. `application` is for a broker
    with a process of its own, `outside` for brokers in tests.

    Raises StartError or DiskError if the broker cannot start.
    """
    started_at = time.monotonic()
    data_dir = Path(config.data_dir)
    folder = open_data_folder(data_dir, config.store.journal_file_size_bytes)
    folder.writer.is_direct = config.store.small_writes == "direct"
    try:
        place = Place(config, data_dir, folder) if config.cluster.name else None
        clock = outside.clock if place is None else cluster_clock
        node = make_node(config, folder, clock(), outside.wall, place)
        runner = Runner(node, folder.writer.write, folder.read_at, folder.read_cached, clock)
        listeners = Listeners(runner)
        admin = NodeCommands(node, folder, data_dir, listeners.shown, stop.set)
        add_commands(runner, listeners, admin, application)
        outside.began(runner, admin.commands)
        statistics = Statistics(runner, admin)
        measuring = ResourceMonitor(runner, folder)
        http = HttpListeners(runner, admin.commands)
        await measuring.measure_disk()
        control = ControlServer(data_dir, admin.commands)
        clustering = place and ClusterService(runner, admin.commands, config, place, outside)
        try:
            await listeners.open(config)
            async with anyio.create_task_group() as tasks:
                start(tasks, runner.run)
                tasks.start_soon(measuring.run)
                tasks.start_soon(Stalled(runner).run)
                listeners.http = await http.open(config)
                if clustering is not None:
                    tasks.start_soon(clustering.run)
                    await control.open()
                    await clustering.join(stop)
                if not stop.is_set():
                    warn_of_guest(node.broker)
                    await listeners.accept()
                    await control.open()
                    if listeners.http:
                        tasks.start_soon(statistics.run)
                    # Once the broker says that it is ready, signals are obeyed.
                    await anyio.lowlevel.checkpoint()
                    report_ready(listeners, time.monotonic() - started_at, config.data_dir)
                    http.report()
                    node.serving(resident_bytes() or 0)
                    on_ready(listeners)
                await stop.wait()
                await take_no_commands(http, control)
                await stop_serving(runner, listeners, close_timeout_s)
                tasks.cancel_scope.cancel()
        finally:
            listeners.close()
            runner.abandon()
            with anyio.CancelScope(shield=True):
                await take_no_commands(http, control)
            node.let_go()
    finally:
        folder.close()
    logger.info("amqbroker stopped")


def add_commands(
    runner: Runner, listeners: Listeners, admin: NodeCommands, application: Application | None
) -> None:
    """Add all commands that the command line and the HTTP API may use, beside those of `admin`
    itself."""
    Maintenance(runner, listeners, admin)
    Health(runner.node, listeners, admin)
    AlarmLimits(runner, admin.commands)
    QueueCommands(runner, admin.commands)
    AccessCommands(runner, admin.commands)
    TopologyCommands(runner, admin.commands)
    Definitions(runner, admin.commands)
    MoveCommands(runner, admin.commands)
    DiagnosticCommands(runner, admin.commands)
    LeaseCommands(runner, admin.commands)
    reread = None if application is None else application.reread
    reloading = ConfigReloader(runner, listeners, reread)
    ConfigCommands(runner, admin.commands, reloading)
    if application is not None:
        application.begins(reloading)
        add_application_commands(admin.commands, application)


# A monotonic clock that goes on while the machine sleeps: the other nodes do.
cluster_clock: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    if hasattr(time, "CLOCK_BOOTTIME")
    else time.monotonic
)


def make_node(
    config: Config,
    folder: DataFolder,
    now: float,
    wall: Callable[[], float],
    place: Place | None,
) -> Node:
    """Make the node from the data folder and the configuration. Raises ConfiguredError."""
    identity = None if place is None else place.identity
    node = Node(config, folder.journal, folder.recovered, Random(), now, wall, identity)
    report_recovery(folder)
    # As `amqbroker rabbitmqctl` calls a node without a cluster.
    node.broker.name = config.cluster.node or f"rabbit@{gethostname().partition('.')[0]}"
    set_limits(node, config)
    if identity is None:
        import_definitions(node, config)
    return node


def import_definitions(node: Node, config: Config) -> None:
    """The definitions that the configuration names. Raises ConfiguredError."""
    if config.definitions.file:
        try:
            import_file(node.broker, config.definitions.file)
        except DefinitionsError as error:
            raise ConfiguredError(str(error)) from None


async def take_no_commands(http: HttpListeners, control: ControlServer) -> None:
    """Close the HTTP API and the control socket, so that administrators get no answer any more."""
    await http.close()
    await control.close()


async def stop_serving(runner: Runner, listeners: Listeners, close_timeout_s: float) -> None:
    """No new connections, 320 to those that are there, and the rest to disk."""
    listeners.close()
    runner.node.shut_down("shutdown", runner.now)
    runner.end_turn()
    with anyio.move_on_after(close_timeout_s):
        await runner.wait_all_lost()
    for connection in list(runner.connections.values()):
        connection.abort()
    with anyio.move_on_after(DRAIN_TIMEOUT_S):
        await runner.stop()


def report_ready(listeners: Listeners, seconds: float, data_dir: str) -> None:
    """The line that people and programs wait for."""
    shown = ", ".join(
        [_shown(address) for address in listeners.addresses]
        + [f"{_shown(address)} (TLS)" for address in listeners.tls_addresses]
    )
    if not shown:
        logger.warning("no client can connect: listeners and tls_listeners are empty")
        shown = "no address"
    version = __version__ if build() == "compiled" else f"{__version__} (interpreted)"
    logger.info(
        "amqbroker %s ready on %s after %.2f s, data in %s", version, shown, seconds, data_dir
    )


def _shown(address: tuple[str, int]) -> str:
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def report_recovery(folder: DataFolder) -> None:
    """Log the damage that the restart found on disk."""
    for problem in folder.recovered.problems:
        logger.error("%s", problem)
    recovered = folder.recovered
    if recovered.torn_tail is not None and not recovered.tail_is_room:
        logger.warning("%s", recovered.torn_tail)


def keep_freed_memory() -> None:
    """Let glibc keep what large bodies leave behind, instead of giving it back and asking again for
    each of them."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_TRIM_THRESHOLD, KEPT_FREE_BYTES)
        mallopt(M_MMAP_THRESHOLD, MAPPED_FROM_BYTES)


def raise_file_limit() -> None:
    """Every connection is a file: take as many as the system lets us have. Raises StartError if
    they are not enough for a broker without any."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= hard < FILES_MIN:
        raise StartError(
            f"the broker may open {hard} files only, and needs {FILES_MIN} and one more for each "
            "connection: let it have more (ulimit -n, LimitNOFILE=)"
        )
    is_finite = 0 <= hard < sys.maxsize
    for wanted in (hard, min(hard, FILES_PORTABLE)) if is_finite else (FILES_PORTABLE,):
        with suppress(ValueError, OSError):
            if 0 <= soft < wanted:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
