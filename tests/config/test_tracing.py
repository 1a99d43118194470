"""The setting `tracing.endpoint`."""

import pytest

from amqbroker.config import ConfigError, load
from amqbroker.config.tracing import traces_url


@pytest.mark.parametrize("endpoint", ["localhost:4317", "grpc://host", "http://me:secret@host"])
def test_an_invalid_endpoint_is_refused(endpoint):
    with pytest.raises(ConfigError, match=r"tracing\.endpoint") as error:
        load(options={"tracing": {"endpoint": endpoint}})
    assert "secret" not in str(error.value)


def test_the_standard_path_is_added_to_an_endpoint_without_one():
    assert traces_url("http://host:4318") == "http://host:4318/v1/traces"
    assert traces_url("https://host/") == "https://host/v1/traces"
    assert traces_url("https://host/otlp/traces") == "https://host/otlp/traces"
