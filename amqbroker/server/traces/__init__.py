"""The export of message traces to an OpenTelemetry collector. It needs the extra `tracing`."""
