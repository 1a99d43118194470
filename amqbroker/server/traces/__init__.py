"""The export of message traces to an OpenTelemetry collector. It needs the extra `tracing`.

exporter.py takes the stages that queues/traces/ has recorded, converts them with spans.py, and
sends them from a thread. service.py imports both only if tracing is enabled.
"""
