"""Fetches the definitions of a running broker as one document."""

from amqbroker.console.client import Response, request_document


def exported_definitions(vhost: str = "") -> Response:
    """Return the definitions of the broker, or of one virtual host. Raises BrokerError."""
    return request_document("export_definitions", **({"vhost": vhost} if vhost else {}))
