"""Enables the export of traces at startup, without importing OpenTelemetry unless it is needed."""

from collections.abc import Awaitable, Callable

from amqbroker.extras import MissingExtraError, require_extra
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.listeners import StartConfigError


def require_tracing_extra() -> None:
    """Raise StartConfigError unless OpenTelemetry is installed."""
    try:
        require_extra("tracing", "tracing.endpoint")
    except MissingExtraError as error:
        raise StartConfigError(str(error)) from None


def export_tasks(runner: Runner) -> list[Callable[[], Awaitable[None]]]:
    """Return the task that exports traces, if tracing is on. Raises StartConfigError."""
    recorder = runner.node.broker.context.traces
    if recorder is None:
        return []
    require_tracing_extra()
    from amqbroker.server.traces.exporter import TraceExporter

    return [TraceExporter(runner, recorder).run]
