"""Sends the recorded stages to a collector, as OTLP over HTTP.

One batch is in flight at a time. While a collector hangs, the recorder's buffer fills up, and the
recorder then stops tracing messages. The SDK's `BatchSpanProcessor` would instead go on creating
spans, only to discard them.
"""

import logging
import os
import re
import time
from contextlib import suppress
from typing import Any, Final, final, override

import anyio
import anyio.to_thread
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import SpanExporter, SpanExportResult
from requests import Session
from requests.adapters import HTTPAdapter

from amqbroker.config.tracing import traces_url
from amqbroker.queues.traces.recorder import TraceRecorder
from amqbroker.runtime.throttles import LogThrottle
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import collect
from amqbroker.server.tls.clients import client_context
from amqbroker.server.traces.spans import SpanFactory

# A thread encodes each batch. It holds the interpreter's lock meanwhile, so batches are small.
BATCH_SIZE: Final = 64
IDLE_INTERVAL_S: Final = 0.25
CA_VARIABLES: Final = ("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE")
# The pause after a failed export.
RETRY_INTERVAL_S: Final = 5.0
SHUTDOWN_TIMEOUT_S: Final = 1.0
WARNING_INTERVAL_S: Final = 600.0

logger = logging.getLogger("amqbroker")


@final
class _LatestMessage(logging.Handler):
    """Keeps the SDK's latest log message, which is its only report of why an export failed."""

    text = ""

    @override
    def emit(self, record: logging.LogRecord) -> None:
        self.text = record.getMessage()


@final
class _TlsAdapter(HTTPAdapter):
    """Uses the broker's TLS context, with the CAs that the SDK's variables name."""

    @override
    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        ca_file = next(filter(None, map(os.environ.get, CA_VARIABLES)), "")
        context = client_context(trusts_system=not ca_file)
        # requests would prefer REQUESTS_CA_BUNDLE. An unusable file makes each export fail.
        with suppress(OSError):
            context.load_verify_locations(ca_file)
        super().init_poolmanager(*arguments, ssl_context=context, **options)


def _session(url: str) -> Session | None:
    """Return the HTTP session for the SDK, or None if the SDK should create it."""
    has_provider = any(re.fullmatch("OTEL_.*_CREDENTIAL_PROVIDER", name) for name in os.environ)
    if has_provider or not url.startswith("https:"):
        return None
    session = Session()
    session.mount("https://", _TlsAdapter())
    return session


@final
class TraceExporter:
    """The task that empties a recorder's buffer."""

    def __init__(self, runner: Runner, recorder: TraceRecorder) -> None:
        broker = runner.node.broker
        self._runner = runner
        self._recorder = recorder
        self._url = traces_url(broker.config.tracing.endpoint)
        self._spans = SpanFactory(broker.name)
        self._exporter: SpanExporter = OTLPSpanExporter(self._url, session=_session(self._url))
        # A separate limiter, so that a hanging collector takes no thread from other work.
        self._limiter = anyio.CapacityLimiter(1)
        self._sdk_log = _LatestMessage()
        self._is_failing = False
        self._log_throttle = LogThrottle(WARNING_INTERVAL_S)

    async def run(self) -> None:
        """Export spans until cancelled, and then briefly try to export the remaining ones."""
        # The SDK would log every failed attempt, and every malformed `tracestate` of a client.
        sdk_logger = logging.getLogger("opentelemetry")
        propagates, sdk_logger.propagate = sdk_logger.propagate, False
        sdk_logger.addHandler(self._sdk_log)
        logger.info("traces are sent to %s", self._url)
        try:
            while True:
                if not await self._export_batch():
                    await anyio.sleep(RETRY_INTERVAL_S if self._is_failing else IDLE_INTERVAL_S)
        finally:
            with anyio.move_on_after(SHUTDOWN_TIMEOUT_S, shield=True):
                while not self._is_failing and await self._export_batch():
                    pass
            self._exporter.shutdown()
            sdk_logger.removeHandler(self._sdk_log)
            sdk_logger.propagate = propagates

    async def _export_batch(self) -> bool:
        """Export the oldest stages. Return whether the next batch should follow at once."""
        stages = self._recorder.take(BATCH_SIZE)
        clock_offset_s = time.time() - self._runner.now
        # A shutdown must not lose the stages that have been taken.
        with anyio.CancelScope(shield=True):
            spans = await collect(self._spans.create(stage, clock_offset_s) for stage in stages)
        if spans:
            self._report(
                await anyio.to_thread.run_sync(
                    self._send, spans, abandon_on_cancel=True, limiter=self._limiter
                )
            )
        return len(stages) == BATCH_SIZE and not self._is_failing

    def _send(self, spans: list[ReadableSpan]) -> str:
        """Send spans, and return the reason for a failure or "". Runs in a thread."""
        self._sdk_log.text = ""
        try:
            if self._exporter.export(spans) is SpanExportResult.SUCCESS:
                return ""
        except Exception as error:
            # The exceptions depend on the SDK's version, and none of them may stop the broker.
            return str(error) or type(error).__name__
        return self._sdk_log.text or "the export failed"

    def _report(self, failure: str) -> None:
        """Log a failure or a loss of spans, at most once per WARNING_INTERVAL_S."""
        self._is_failing = bool(failure)
        discarded = self._recorder.discarded_count
        if (failure or discarded) and self._log_throttle.admit(self._runner.now):
            self._recorder.discarded_count = 0
            problem = failure or f"{discarded} spans did not fit into the buffer"
            logger.warning("traces for %s are being dropped: %s", self._url, problem)
