"""Creates OpenTelemetry spans from the stages that the core has recorded.

Source: OpenTelemetry's semantic conventions for messaging spans and for RabbitMQ.
"""

from typing import Final, final

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_ON, ParentBased

from amqbroker import __version__
from amqbroker.queues.statistics import reasons
from amqbroker.queues.traces import records
from amqbroker.queues.traces.context import parent_id_of, trace_id_of
from amqbroker.queues.traces.records import Details, Stage, Subject
from amqbroker.wire.addresses import split_address

NANOSECONDS_PER_SECOND: Final = 1_000_000_000
# Every other outcome marks its span as an error.
NORMAL_OUTCOMES: Final = (
    *(records.DELIVERED, records.DUE, records.REQUEUED, records.UNKNOWN),
    *(reasons.ACKNOWLEDGED.name, reasons.MOVED.name, reasons.DEAD_LETTERED.name),
    reasons.DUPLICATE.name,
)


@final
class SpanFactory:
    """Creates the spans of one node. It leaves OpenTelemetry's global state alone."""

    def __init__(self, node_name: str) -> None:
        defaults = {
            "service.name": "amqbroker",
            "service.version": __version__,
            "service.instance.id": node_name,
        }
        # OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES override the defaults.
        resource = Resource.create(defaults).merge(OTELResourceDetector().detect())
        provider = TracerProvider(ParentBased(ALWAYS_ON), resource, shutdown_on_exit=False)
        self._tracer = provider.get_tracer("amqbroker", __version__)

    def create(self, stage: Stage, clock_offset_s: float) -> ReadableSpan | None:
        """Return the ended span of a stage, or None if OTEL_SDK_DISABLED is set.

        `clock_offset_s` converts the stage's monotonic times to Unix time.
        """
        subject = stage.subject
        exchange, routing_key = split_address(subject.address)
        destination = _valid(subject.queue or exchange or "amq.default")
        attributes: Details = {
            "messaging.system": "rabbitmq",
            "messaging.operation.name": stage.name,
            "messaging.destination.name": destination,
            "messaging.message.id": subject.message_id,
            "messaging.message.conversation_id": subject.correlation_id,
            "messaging.message.body.size": subject.body_bytes,
            "messaging.rabbitmq.destination.routing_key": routing_key,
            "amqbroker.vhost": subject.vhost,
            "amqbroker.exchange": exchange,
            "amqbroker.outcome": stage.outcome,
            **stage.details,
        }
        is_delivery, is_error = stage.name == records.DELIVER, stage.outcome not in NORMAL_OUTCOMES
        if is_delivery:
            attributes["messaging.operation.type"] = "send"
        if subject.is_temporary:
            attributes["messaging.destination.temporary"] = True
        if is_error:
            attributes["error.type"] = stage.outcome
        span = self._tracer.start_span(
            # The conventions keep names that are used only once out of a span's name.
            stage.name if subject.is_temporary else f"{stage.name} {destination}",
            _parent_context(subject),
            trace.SpanKind.CLIENT if is_delivery else trace.SpanKind.INTERNAL,
            {name: _valid_value(value) for name, value in attributes.items() if value != ""},
            start_time=int((stage.started_at + clock_offset_s) * NANOSECONDS_PER_SECOND),
        )
        if is_error:
            span.set_status(trace.StatusCode.ERROR, stage.outcome)
        span.end(int((stage.ended_at + clock_offset_s) * NANOSECONDS_PER_SECOND))
        return span if isinstance(span, ReadableSpan) else None


def _parent_context(subject: Subject) -> Context:
    state = subject.tracestate.decode(errors="replace")
    parent = trace.SpanContext(
        int(trace_id_of(subject.traceparent), 16),
        int(parent_id_of(subject.traceparent), 16),
        is_remote=True,
        trace_flags=trace.TraceFlags(trace.TraceFlags.SAMPLED),
        trace_state=trace.TraceState.from_header([state]) if state else None,
    )
    return trace.set_span_in_context(trace.NonRecordingSpan(parent), Context())


def _valid_value(value: str | int | list[str]) -> str | int | list[str]:
    if isinstance(value, list):
        return [_valid(each) for each in value]
    return _valid(value) if isinstance(value, str) else value


def _valid(name: str) -> str:
    """Replace the invalid UTF-8 in an AMQP name, which would make its whole batch fail."""
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "replace")
