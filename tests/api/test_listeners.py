"""HTTP listeners: unavailable addresses, and the lazy import of the HTTP stack."""

import socket
import subprocess
import sys

from tests.server.process import broker_process


def test_a_port_that_is_taken_is_a_warning(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        places = {"listeners": [address], "metrics_listeners": [address]}
        with broker_process(tmp_path, management=places) as process:
            process.expect_log(
                f"WARNING amqbroker HTTP API is not available on {address}: Address already in use"
            )
            process.expect_log(
                f"WARNING amqbroker metrics are not available on {address}: Address already in use"
            )
            assert process.connect().is_alive()
            assert process.stop() == 0


def test_a_start_imports_nothing_of_http():
    code = (
        "import sys, amqbroker.server.startup; "
        "print([name for name in sys.modules if name in ('aiohttp', 'prometheus_client')])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True, text=True)
    assert done.stdout.strip() == "[]"
