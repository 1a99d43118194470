"""Validation and interpretation of `tracing.endpoint`."""

from typing import Final
from urllib.parse import urlsplit

from amqbroker.config.auth import is_http_url

# The path at which OTLP over HTTP accepts traces.
TRACES_PATH: Final = "/v1/traces"


def endpoint_problem(endpoint: str) -> str:
    """Return what is wrong with an endpoint, or "". The text never quotes the URL's password."""
    if not endpoint:
        return ""
    if not is_http_url(endpoint):
        return "expected the URL of an OTLP/HTTP receiver, such as http://localhost:4318"
    if "@" in urlsplit(endpoint).netloc:
        return "the URL must not contain a user: put credentials in OTEL_EXPORTER_OTLP_HEADERS"
    return ""


def traces_url(endpoint: str) -> str:
    """Return the URL for spans: the endpoint, with the standard path unless it has its own."""
    url = urlsplit(endpoint)
    return endpoint if url.path.strip("/") else url._replace(path=TRACES_PATH).geturl()
