"""Starts a broker from its configuration and shuts it down cleanly.

Start-up locks and recovers the data directory, opens the listeners and reports readiness. If any
step fails, the broker does not serve at all.

Shutdown closes the listeners, closes every connection with code 320, flushes the journal and marks
the data directory as clean.
"""

import asyncio
import ctypes
import gc
import logging
import resource
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from random import Random
from socket import gethostname
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel
from anyio.abc import TaskGroup

from amqbroker import __version__, build, not_compiled_warning
from amqbroker.api.listeners import HttpListeners
from amqbroker.commands.body_memory import BodyMemory
from amqbroker.commands.control import ControlServer
from amqbroker.commands.handlers.access import AccessCommands
from amqbroker.commands.handlers.alarm_limits import AlarmCommands
from amqbroker.commands.handlers.definitions import DefinitionsCommands
from amqbroker.commands.handlers.diagnostics import DiagnosticCommands
from amqbroker.commands.handlers.health import HealthCommands
from amqbroker.commands.handlers.history import HistoryCommands
from amqbroker.commands.handlers.leases import LeaseCommands
from amqbroker.commands.handlers.ledgers import LedgerCommands
from amqbroker.commands.handlers.links import LinkCommands
from amqbroker.commands.handlers.maintenance import (
    MaintenanceCommands,
    hand_over_before_stop,
    set_draining,
)
from amqbroker.commands.handlers.moves import MoveCommands
from amqbroker.commands.handlers.node import NodeCommands
from amqbroker.commands.handlers.queues import QueueCommands
from amqbroker.commands.handlers.saved_messages import SavedMessageCommands
from amqbroker.commands.handlers.search import SearchCommands
from amqbroker.commands.handlers.statistics import Statistics
from amqbroker.commands.handlers.streams import StreamCommands
from amqbroker.commands.handlers.tails import TailCommands
from amqbroker.commands.handlers.topology import TopologyCommands
from amqbroker.commands.planning.apply import ApplyCommand
from amqbroker.commands.planning.planner import Planner
from amqbroker.commands.remote_control import RemoteControl
from amqbroker.config import Config
from amqbroker.errors import DiskError
from amqbroker.history.service import HistoryService
from amqbroker.lifecycle.application import Application
from amqbroker.lifecycle.application_commands import add_application_commands
from amqbroker.lifecycle.cluster_service import ClusterService, Environment, LocalNode
from amqbroker.lifecycle.endpoints import Endpoints
from amqbroker.lifecycle.file_definitions import RECORD_NAME
from amqbroker.lifecycle.key_rotation import KeyRotation
from amqbroker.lifecycle.reload import ConfigReader, ConfigReloader
from amqbroker.lifecycle.reload_commands import ConfigCommands
from amqbroker.lifecycle.shutdown import CLOSE_TIMEOUT_S, stop_serving
from amqbroker.lifecycle.startup_checks import pause_links_of_a_copy, warn_about_guest
from amqbroker.management.plugins import EVENT_PLUGIN, plugin_names
from amqbroker.message import HUGE_BODY_BYTES
from amqbroker.node import Node
from amqbroker.queues.paging.memory import THREADED_READ_BYTES
from amqbroker.server import installation, logs
from amqbroker.server.cluster.set_aside import SetAside
from amqbroker.server.definitions_file import DefinitionsError, import_file
from amqbroker.server.encryption.keys import (
    KeySourceError,
    KeysUnavailableError,
    key_file_warning,
    load_keyring,
)
from amqbroker.server.loop.garbage import Collector
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.tasks import start
from amqbroker.server.oauth.service import enable_tokens
from amqbroker.server.resources.monitor import (
    ResourceMonitor,
    read_within_memory,
    resident_bytes,
    set_limits,
)
from amqbroker.server.sockets.connecting import handle_loop_error
from amqbroker.server.sockets.listeners import Listeners, StartConfigError, StartError
from amqbroker.server.sockets.stalled import StallDetector
from amqbroker.server.systemd import notify_ready
from amqbroker.server.tls.certificates import TlsError
from amqbroker.server.traces.service import export_tasks
from amqbroker.small_files import read_small_file
from amqbroker.store.directory import ID_FILE_NAME, LOCK_NAME
from amqbroker.store.disk import PLUGINS_FILE_NAME
from amqbroker.store.io.files import DataDirectory, open_data_directory
from amqbroker.text.decoding import decode_text
from amqbroker.text.formats import format_host

if TYPE_CHECKING:
    from amqbroker.server.auth.http_backend import ServiceClient
    from amqbroker.server.oauth.provider import Provider

__all__ = ["StartConfigError", "StartError", "run", "serve"]

# The file descriptors that a broker needs without any connections, plus a margin.
FILES_MIN: Final = 32
# OPEN_MAX on macOS. It is the fallback soft limit, because macOS may reject the hard limit's value.
MACOS_OPEN_MAX: Final = 10_240

DEFAULT_ENVIRONMENT: Final = Environment()

logger = logging.getLogger("amqbroker")

# Parameters of mallopt(), from malloc.h.
M_TRIM_THRESHOLD: Final = -1
M_MMAP_THRESHOLD: Final = -3
M_ARENA_MAX: Final = -8
# The amount of free heap that glibc may keep for reuse. With glibc's default, every 64 KiB body
# costs a system call and sixteen page faults. That is a third of the CPU time for 64 KiB messages,
# and half for 16 MiB messages. server/resources/monitor.py still returns unused memory within
# seconds.
TRIM_THRESHOLD_BYTES: Final = 64 * 1024 * 1024


def run(
    config: Config,
    reread: ConfigReader | None = None,
    config_dir: Path | None = None,
    on_ready: Callable[[], None] = lambda: None,
) -> int:
    """Serve until SIGTERM or Ctrl-C, and return the exit code. Raises StartError.

    `reread` reads the configuration again, for SIGHUP and `amqbroker ctl reload`. `config_dir` is
    the directory of its file.
    """
    raise_file_limit()
    try:
        anyio.run(
            _serve_until_signal,
            config,
            reread,
            config_dir,
            on_ready,
            backend="asyncio",
            backend_options={"use_uvloop": find_spec("uvloop") is not None},
        )
    except* (StartError, DiskError) as group:
        error = first_exception(group)
        raise (error if isinstance(error, StartError) else StartError(str(error))) from None
    return 0


def first_exception(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first leaf exception of a possibly nested group."""
    error = group.exceptions[0]
    return first_exception(error) if isinstance(error, BaseExceptionGroup) else error


async def _serve_until_signal(
    config: Config,
    reread: ConfigReader | None,
    config_dir: Path | None,
    on_ready: Callable[[], None],
) -> None:
    """Serve with process-wide tuning and signal handling, which in-process test brokers omit."""
    keep_freed_memory()
    logs.disable_caller_info()
    asyncio.get_running_loop().set_exception_handler(handle_loop_error)
    application = Application(config, reread, config_dir)
    application.collector = Collector()
    application.collector.install()

    def ready(_listeners: Listeners) -> None:
        application.mark_serving()
        notify_ready()
        on_ready()
        # Exclude the objects created during recovery from all future garbage collections.
        gc.freeze()
        gc.enable()
        if reason := not_compiled_warning():
            logger.warning("this broker is %s", reason)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(_handle_signals, application)
        while await application.wait_until_startable():
            # Recovery creates millions of long-lived objects, so garbage collection would waste
            # time.
            gc.disable()
            try:
                await serve(
                    application.config,
                    on_ready=ready,
                    stop=application.stop_event,
                    application=application,
                )
            except (StartError, DiskError, BaseExceptionGroup) as error:
                if not application.handle_start_error(error):
                    raise
        tasks.cancel_scope.cancel()


async def _handle_signals(application: Application) -> None:
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        async for number in signals:
            if number == signal.SIGHUP:
                application.handle_sighup()
            else:
                logger.info("shutting down on %s", signal.Signals(number).name)
                application.request_exit()


async def serve(
    config: Config,
    *,
    on_ready: Callable[[Listeners], None],
    stop: anyio.Event,
    application: Application | None = None,
    close_timeout_s: float = CLOSE_TIMEOUT_S,
    environment: Environment = DEFAULT_ENVIRONMENT,
) -> None:
    """Serve until `stop` is set.

    `on_ready` is called with the listeners once clients can connect. At shutdown, clients have
    `close_timeout_s` to reply to connection.close. `application` is given if the broker has its own
    process. Tests pass `environment` to replace the clocks and the coordinator.

    Raises StartError or DiskError if the broker cannot start.
    """
    started_at, data_dir = time.monotonic(), Path(config.data_dir)
    directory = _open_directory(config, data_dir, application.config_dir if application else None)
    try:
        local_node = LocalNode(config, data_dir, directory) if config.cluster.name else None
        runner = _make_runner(config, directory, environment, local_node)
        node, listeners = runner.node, Listeners(runner)
        logins, exporters = _add_login_backends(runner, config), export_tasks(runner)
        admin = NodeCommands(node, directory, data_dir, listeners.describe, stop.set)
        moves = add_commands(runner, listeners, admin)
        history, statistics = _add_history(runner, admin, directory)
        environment.on_start(runner, admin.commands)
        monitor = ResourceMonitor(runner, directory, application.collector if application else None)
        http, remote = HttpListeners(runner, admin.commands), RemoteControl(runner, admin.commands)
        await monitor.measure_disk()
        control = ControlServer(data_dir, admin.commands, runner)
        cluster = local_node and ClusterService(
            runner, admin.commands, config, local_node, environment
        )
        endpoints = Endpoints(listeners, http, remote, cluster, [x.certificates for x in logins])
        reloader = _add_reloader(runner, endpoints, directory, admin, application)
        try:
            await endpoints.bind(config)
            async with anyio.create_task_group() as tasks:
                services = (runner, monitor, StallDetector(runner), reloader, history, *logins)
                _start_all(tasks, [each.run for each in services], exporters)
                listeners.http_listeners = await http.open(config)
                tasks.start_soon(reloader.inventory.run)
                if cluster is not None:
                    tasks.start_soon(cluster.run)
                    _watch_disk(tasks, runner, directory, listeners, admin, application)
                    await control.open()
                    await cluster.join(stop)
                if not stop.is_set():
                    warn_about_guest(node.broker)
                    await listeners.accept()
                    await control.open()
                    tasks.start_soon(statistics.run, bool(listeners.http_listeners))
                    await _start_serving(node, listeners, http, started_at, config.data_dir)
                    on_ready(listeners)
                await _serve_until(stop, runner, admin, moves)
                await close_admin_interfaces(http, control, remote)
                await history.close()
                await stop_serving(runner, listeners, cluster, close_timeout_s)
                tasks.cancel_scope.cancel()
        finally:
            listeners.close()
            runner.abort()
            with anyio.CancelScope(shield=True):
                await close_admin_interfaces(http, control, remote)
            node.release()
    finally:
        directory.close()
    logger.info("amqbroker stopped")


async def _serve_until(
    stop: anyio.Event, runner: Runner, admin: NodeCommands, moves: MoveCommands
) -> None:
    """Wait until `stop` is set, and then until other nodes have taken over this node's queues."""
    if not stop.is_set():
        moves.resume_stored()
    await stop.wait()
    await hand_over_before_stop(runner, admin)
    await moves.suspend_all()


def _start_all(tasks: TaskGroup, *groups: list[Callable[[], Awaitable[None]]]) -> None:
    for group in groups:
        for task in group:
            start(tasks, task)


def _watch_disk(
    tasks: TaskGroup,
    runner: Runner,
    directory: DataDirectory,
    listeners: Listeners,
    admin: NodeCommands,
    application: Application | None,
) -> None:
    """Start the tasks with which a cluster node reacts to trouble with its disk."""
    tasks.start_soon(SetAside(runner, directory, directory.path).run)
    if application is None:
        return
    runner.node.broker.context.damage.add_counts(application.earlier_damage)
    set_draining(runner, admin, is_draining=application.was_draining)
    if application.were_listeners_suspended:
        listeners.suspend()
    tasks.start_soon(application.reopen_after_disk_error, runner.node, listeners, admin)


def _open_directory(config: Config, data_dir: Path, config_dir: Path | None) -> DataDirectory:
    """Load the keys and recover the data directory. Raises StartError or DiskError."""
    installation.prepare_directory(config, config_dir)
    try:
        keyring = load_keyring(config.encryption, data_dir)
    except KeysUnavailableError as error:
        raise StartError(str(error)) from None
    except KeySourceError as error:
        raise StartConfigError(str(error)) from None
    directory = open_data_directory(
        data_dir, config.store.journal_file_size_bytes, keyring, bool(config.cluster.name)
    )
    try:
        if config_dir:
            installation.note_start(config_dir, data_dir, directory.journal, RECORD_NAME)
    except DiskError:
        directory.close()
        raise
    directory.writer.allows_direct_writes = config.store.small_writes == "direct"
    if directory.recovered.may_be_outdated:
        logger.warning(
            "the data directory may be an outdated copy, so its messages count as redelivered: %s",
            directory.origin.reason,
        )
    if keyring is not None:
        logger.info("new data is encrypted with key %s", keyring.key_ids[0])
    if warning := key_file_warning(config.encryption):
        logger.warning("%s", warning)
    return directory


def _make_runner(
    config: Config, directory: DataDirectory, environment: Environment, local_node: LocalNode | None
) -> Runner:
    """Create the node and the runner that connects it to the disk and the clock."""
    clock = environment.clock if local_node is None else cluster_clock
    node = make_node(config, directory, clock(), environment.wall_time, local_node)
    node.start_verification("" if local_node is None else ID_FILE_NAME)
    with suppress(OSError, ValueError):
        text = decode_text(read_small_file(directory.path / PLUGINS_FILE_NAME))
        node.broker.has_event_plugin = EVENT_PLUGIN in plugin_names(text)
    # The lock file has just been written, so only a file system such as overlayfs refuses this.
    if directory.read_cached(LOCK_NAME, 0, 1) is None:
        node.broker.memory.read_bytes = THREADED_READ_BYTES
    write, read = directory.writer.write, partial(read_within_memory, node, directory)
    return Runner(node, write, read, directory.read_cached, clock, directory.read_uncached)


def _add_login_backends(runner: Runner, config: Config) -> list[Provider | ServiceClient]:
    """Register the back ends for external users, which the caller must run.

    Raises StartConfigError.
    """
    services: list[Provider | ServiceClient] = []
    if config.auth.oauth.is_enabled():
        services.append(enable_tokens(runner.node.broker))
    if config.auth.http.user_path:
        # Imported lazily, because loading aiohttp slows down the start.
        from amqbroker.server.auth import http_backend

        try:
            services.append(http_backend.ServiceClient(runner, config.auth.http))
        except TlsError as error:
            raise StartConfigError(str(error)) from None
    runner.node.broker.alarms.checks += [each.conditions for each in services]
    return services


async def _start_serving(
    node: Node, listeners: Listeners, http: HttpListeners, started_at: float, data_dir: str
) -> None:
    """Log that the broker is ready, and notify the node that it is now serving clients."""
    # Let the signal handler task start before readiness is reported.
    await anyio.lowlevel.checkpoint()
    report_ready(listeners, time.monotonic() - started_at, data_dir)
    http.report()
    # Testcontainers waits for these words of RabbitMQ's log.
    for address in listeners.tls_addresses:
        logger.info("started TLS (SSL) listener on %s", _format_address(address))
    logger.info("Server startup complete")
    node.start_serving(resident_bytes() or 0)


def add_commands(runner: Runner, listeners: Listeners, admin: NodeCommands) -> MoveCommands:
    """Register the remaining commands for the CLI and the HTTP API in `admin.commands`."""
    admin.commands.on_start = runner.pauses.command_started
    MaintenanceCommands(runner, listeners, admin)
    HealthCommands(runner.node, listeners, admin)
    AlarmCommands(runner, admin.commands)
    body_memory = BodyMemory(runner)
    QueueCommands(runner, admin.commands, body_memory)
    AccessCommands(runner, admin.commands)
    TopologyCommands(runner, admin.commands)
    planner = Planner(runner, admin.commands)
    DefinitionsCommands(runner, admin.commands, planner.forecast_import)
    ApplyCommand(runner, admin.commands, planner)
    SearchCommands(runner, admin.commands)
    TailCommands(runner, admin.commands)
    SavedMessageCommands(runner, admin.commands)
    DiagnosticCommands(runner, admin.commands)
    LedgerCommands(runner, admin.commands)
    LeaseCommands(runner, admin.commands, body_memory)
    StreamCommands(runner, admin.commands)
    LinkCommands(runner, admin.commands)
    return MoveCommands(runner, admin.commands)


def _add_history(
    runner: Runner, admin: NodeCommands, directory: DataDirectory
) -> tuple[HistoryService, Statistics]:
    """Create the history and the sampling that feeds it, and register their commands."""
    history = HistoryService(runner, admin.commands.run, directory)
    admin.commands.recorder = history.add_command_event
    HistoryCommands(runner.node.broker, admin.commands, history)
    return history, Statistics(runner, admin, history.note_sample)


def _add_reloader(
    runner: Runner,
    endpoints: Endpoints,
    directory: DataDirectory,
    admin: NodeCommands,
    application: Application | None,
) -> ConfigReloader:
    """Register the commands that reload the configuration or restart the broker."""
    reread = None if application is None else application.config_reader
    keys = KeyRotation(runner.node.broker, directory)
    reloader = ConfigReloader(runner, endpoints, keys, reread)
    ConfigCommands(runner, admin.commands, reloader)
    if application is not None:
        application.set_reloader(reloader)
        add_application_commands(admin.commands, application)
    return reloader


# A monotonic clock that keeps running while this machine is suspended, because time passes on the
# other nodes meanwhile.
cluster_clock: Callable[[], float] = (
    partial(time.clock_gettime, time.CLOCK_BOOTTIME)
    if hasattr(time, "CLOCK_BOOTTIME")
    else time.monotonic
)


def make_node(
    config: Config,
    directory: DataDirectory,
    now: float,
    wall: Callable[[], float],
    local_node: LocalNode | None,
) -> Node:
    """Create the node from the data directory and the configuration. Raises StartConfigError."""
    identity = None if local_node is None else local_node.identity
    node = Node(config, directory.journal, directory.recovered, Random(), now, wall, identity)
    report_recovery(directory)
    # The default node name is the one that `amqbroker rabbitmqctl` assumes for a standalone node.
    node.broker.name = config.cluster.node or f"rabbit@{gethostname().partition('.')[0]}"
    set_limits(node, config)
    if identity is None:
        import_definitions(node, config)
        pause_links_of_a_copy(node.broker, config)
    return node


def import_definitions(node: Node, config: Config) -> None:
    """Import the configured definitions file, if any. Raises StartConfigError."""
    if config.definitions.file:
        try:
            import_file(node.broker, config.definitions.file)
        except DefinitionsError as error:
            raise StartConfigError(str(error)) from None


async def close_admin_interfaces(
    *interfaces: HttpListeners | ControlServer | RemoteControl,
) -> None:
    """Close the HTTP API, the control socket and the control listeners."""
    for each in interfaces:
        await each.close()


def report_ready(listeners: Listeners, seconds: float, data_dir: str) -> None:
    """Log the "ready" line that operators and scripts wait for."""
    addresses = ", ".join(
        [_format_address(address) for address in listeners.addresses]
        + [f"{_format_address(address)} (TLS)" for address in listeners.tls_addresses]
    )
    if not addresses:
        logger.warning("no client can connect: listeners and tls_listeners are empty")
        addresses = "no address"
    version = __version__ if build() == "compiled" else f"{__version__} (interpreted)"
    logger.info(
        "amqbroker %s ready on %s after %.2f s, data in %s", version, addresses, seconds, data_dir
    )


def _format_address(address: tuple[str, int]) -> str:
    host, port = address
    return f"{format_host(host)}:{port}"


def report_recovery(directory: DataDirectory) -> None:
    """Log any damage that recovery found on disk."""
    recovered = directory.recovered
    for problem in recovered.repaired + recovered.problems:
        logger.error("%s", problem)
    if recovered.torn_tail is not None and not recovered.tail_is_padding:
        logger.warning("%s", recovered.torn_tail)


def keep_freed_memory() -> None:
    """Make glibc reuse the memory of large bodies instead of mapping and unmapping each one.

    Also limit malloc to one arena, because malloc_trim() shrinks only the main arena. Every other
    arena, of which there can be eight per core, would stay at its high-water mark.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES)
        mallopt(M_MMAP_THRESHOLD, HUGE_BODY_BYTES)
        mallopt(M_ARENA_MAX, 1)


def raise_file_limit() -> None:
    """Raise the soft limit on open files as far as possible, as each connection needs a descriptor.

    Raises StartError if the hard limit is too low even for an idle broker.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= hard < FILES_MIN:
        raise StartError(
            f"the broker may open only {hard} files, but needs {FILES_MIN} plus one per "
            "connection: raise the limit (ulimit -n, LimitNOFILE=)"
        )
    is_finite = 0 <= hard < sys.maxsize
    for wanted in (hard, min(hard, MACOS_OPEN_MAX)) if is_finite else (MACOS_OPEN_MAX,):
        with suppress(ValueError, OSError):
            if 0 <= soft < wanted:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
