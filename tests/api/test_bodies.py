"""Size limits, timeouts and compression of request bodies."""

import json
import socket
import time
import zlib
from contextlib import suppress
from functools import cache

import pytest

from amqbroker.api import bodies
from amqbroker.api.bodies import BODY_BYTES_MAX
from tests.support.polling import WAIT_S


def compressed(data, window=16 + zlib.MAX_WBITS):
    """Compress data as gzip, or in the format that `window` selects."""
    packer = zlib.compressobj(wbits=window)
    return packer.compress(data) + packer.flush()


@cache
def bomb(mebibytes):
    """Return a small gzip stream that expands to this many MiB of zeros."""
    packer = zlib.compressobj(9, wbits=16 + zlib.MAX_WBITS)
    return b"".join(packer.compress(bytes(1 << 20)) for _ in range(mebibytes)) + packer.flush()


def test_an_oversized_body_gets_413_before_it_is_fully_read(api):
    with socket.create_connection(("127.0.0.1", api.port), timeout=WAIT_S) as sock:
        head = f"PUT /api/queues/%2F/big HTTP/1.1\r\nHost: x\r\nAuthorization: {api.login}\r\n"
        sock.sendall(f"{head}Content-Length: {1 << 30}\r\n\r\n".encode())
        assert b" 413 " in sock.recv(1000)
    chunk = b"%x\r\n%s\r\n" % (1 << 20, bytes(1 << 20))
    with socket.create_connection(("127.0.0.1", api.port), timeout=WAIT_S) as sock:
        sock.sendall(f"{head}Transfer-Encoding: chunked\r\n\r\n".encode())
        for _ in range((BODY_BYTES_MAX >> 20) + 1):
            sock.sendall(chunk)
        assert b" 413 " in sock.recv(1000)


def test_an_incomplete_login_body_times_out_with_408(api, monkeypatch):
    monkeypatch.setattr(bodies, "LOGIN_TIMEOUT_S", 0.1)
    with socket.create_connection(("127.0.0.1", api.port), timeout=WAIT_S) as sock:
        sock.sendall(b"POST /api/login HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nuser")
        assert b" 408 " in sock.recv(1000)


@pytest.mark.parametrize(
    ("packing", "window"), [("gzip", 16 + zlib.MAX_WBITS), ("Deflate", zlib.MAX_WBITS)]
)
def test_a_compressed_body_is_decompressed(api, packing, window):
    # Larger than one decompression step.
    arguments = {f"x-{number}": "long " * 100 for number in range(1000)}
    body = compressed(json.dumps({"arguments": arguments}).encode(), window)
    name = f"queues/%2F/packed-{packing}"
    assert api.ask("PUT", name, body, Content_Encoding=packing) == (201, None)
    assert api.get(name)["arguments"] == arguments


@pytest.mark.long
def test_oversized_decompressed_body_is_rejected(api):
    body = bomb((BODY_BYTES_MAX >> 20) + 1)
    assert api.ask("PUT", "queues/%2F/bomb", body, Content_Encoding="gzip")[0] == 413


@pytest.mark.parametrize(
    ("body", "packing", "status"),
    [
        (b"{}", "gzip", 400),
        (compressed(b"{}")[:-1], "gzip", 400),
        (compressed(b"{}") + b"more", "gzip", 400),
        (b"{}", "br", 415),
    ],
)
def test_an_invalid_or_unsupported_compression_is_refused(api, body, packing, status):
    found, answer = api.ask("PUT", "queues/%2F/bad", body, Content_Encoding=packing)
    assert (found, "reason" in answer) == (status, True)


@pytest.mark.long
@pytest.mark.parametrize("port", ["api", "metrics"])
def test_unauthenticated_body_is_not_decompressed(api, metrics_url, port):
    number = api.port if port == "api" else int(metrics_url.rpartition(":")[2])
    body = bomb(256)
    head = (
        b"POST /api/definitions HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"
        b"Content-Encoding: gzip\r\n"
    )
    # The broker is in this process.
    before = time.process_time()
    for _ in range(5):
        with (
            socket.create_connection(("127.0.0.1", number), timeout=WAIT_S) as sock,
            suppress(ConnectionResetError),
        ):
            sock.sendall(b"%sContent-Length: %d\r\n\r\n%s" % (head, len(body), body))
            while sock.recv(65536):
                pass
    assert time.process_time() - before < 0.2
