"""The broker's certificates: invalid files, expiry, and reloading on SIGHUP."""

import logging
import os
import re
import shutil
import signal
import socket
import ssl
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from amqbroker.config import Tls
from amqbroker.lifecycle.startup import StartError
from amqbroker.server.tls.certificates import (
    TlsError,
    make_context,
)
from amqbroker.server.tls.expiry import format_time, parse_certificates
from amqbroker.server.tls.loaded import Certificates
from amqbroker.testing import broker
from tests.support.auth.certificates import PAST, Authority, running, serial_of
from tests.support.polling import WAIT_S
from tests.support.process import BrokerProcess, broker_process


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


def problems(**settings: object) -> list[tuple[str, str]]:
    with pytest.raises(TlsError) as caught:
        make_context(Tls(**settings))
    return caught.value.problems


def test_the_default_context_requires_tls_1_2_and_standard_ciphers(authority: Authority) -> None:
    context = make_context(Tls(*authority.issue("broker")))
    assert context.minimum_version == ssl.TLSVersion.TLSv1_2
    assert context.verify_mode == ssl.CERT_NONE
    usual = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    assert context.get_ciphers() == usual.get_ciphers()


def test_every_tls_setting_is_applied_to_the_context(authority: Authority) -> None:
    certificate, key = authority.issue("broker")
    context = make_context(
        Tls(
            certificate,
            key,
            ca_certificates=authority.file,
            client_certificates="optional",
            version_min="1.3",
            ciphers="ECDHE+AESGCM",
        )
    )
    assert context.minimum_version == ssl.TLSVersion.TLSv1_3
    assert context.verify_mode == ssl.CERT_OPTIONAL
    assert len(context.get_ca_certs()) == 1
    old = [each["name"] for each in context.get_ciphers() if each["protocol"] == "TLSv1.2"]
    assert all(re.fullmatch("ECDHE-(RSA|ECDSA)-AES.*GCM.*", name) for name in old)


def test_the_key_may_be_in_the_certificates_file(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("broker")
    both = tmp_path / "both.pem"
    both.write_text(Path(certificate).read_text() + Path(key).read_text())
    make_context(Tls(str(both)))
    assert problems(certificate=certificate) == [
        (
            "certificate",
            f"{certificate} does not contain a private key: expected a PEM file with"
            " PRIVATE KEY-----",
        )
    ]


def test_all_invalid_tls_settings_are_reported_together(
    authority: Authority, tmp_path: Path
) -> None:
    none = str(tmp_path / "none.pem")
    assert problems(
        certificate=none,
        key=str(tmp_path),
        client_certificates="required",
        ca_certificates=authority.issue("broker")[1],
        ciphers="no-such",
    ) == [
        ("certificate", f"{none} cannot be read: No such file or directory"),
        ("key", f"{tmp_path} cannot be read: Is a directory"),
        (
            "ca_certificates",
            f"{tmp_path}/broker.key does not contain a certificate: expected a PEM file with"
            " -----BEGIN CERTIFICATE-----",
        ),
        ("ciphers", "no known cipher in 'no-such'; a valid example is ECDHE+AESGCM"),
    ]


def test_a_key_that_does_not_match_the_certificate_is_reported(authority: Authority) -> None:
    certificate, _ = authority.issue("broker")
    _, key = authority.issue("other")
    text = f"{key} is not the key of the certificate in {certificate}"
    assert problems(certificate=certificate, key=key) == [("key", text)]


def test_an_encrypted_key_needs_its_password(authority: Authority) -> None:
    certificate, key = authority.issue("broker")
    private = serialization.load_pem_private_key(Path(key).read_bytes(), None)
    Path(key).write_bytes(
        private.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )
    make_context(Tls(certificate, key, "secret"))
    assert problems(certificate=certificate, key=key) == [
        ("key_password", f"the key in {key} is encrypted: a password is required")
    ]
    assert problems(certificate=certificate, key=key, key_password="wrong") == [
        ("key_password", f"wrong password for the key in {key}")
    ]


def test_damaged_certificate_files_are_named_in_the_error(
    authority: Authority, tmp_path: Path
) -> None:
    certificate, key = authority.issue("broker")
    damaged = tmp_path / "damaged.pem"
    damaged.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    ((setting, text),) = problems(certificate=str(damaged), key=key)
    assert setting == "certificate"
    assert text.startswith(f"OpenSSL cannot use {damaged} with the key in {key}: ")
    ((setting, text),) = problems(
        certificate=certificate,
        key=key,
        client_certificates="required",
        ca_certificates=str(damaged),
    )
    assert setting == "ca_certificates"
    assert text.startswith(f"OpenSSL cannot use {damaged}: ")


def test_certificate_validity_periods_are_parsed_and_formatted(authority: Authority) -> None:
    certificate, _ = authority.issue("broker", expired=True)
    (found,) = parse_certificates(Path(certificate).read_bytes())
    assert found.since < found.until == PAST.timestamp()
    assert format_time(found.until) == "2021-03-04T05:06:07Z"
    assert parse_certificates(b"nothing") == []
    (root,) = parse_certificates(Path(authority.file).read_bytes())
    assert root.until > datetime.now(UTC).timestamp()
    assert found.issuer == root.subject != found.subject


def test_an_expired_certificate_logs_a_warning(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.INFO, "amqbroker"):
        certificate, key = authority.issue("broker", expired=True)
        Certificates("tls", Tls(certificate, key), make_context).report_validity()
        assert caplog.messages == [
            f"TLS certificate 1 in {certificate} expired on 2021-03-04T05:06:07Z: renew it"
        ]
        assert caplog.records[0].levelname == "WARNING"
        caplog.clear()
        certificate, key = authority.issue("broker")
        Certificates("tls", Tls(certificate, key), make_context).report_validity()
        assert caplog.messages[0].startswith(f"TLS certificate 1 in {certificate} is valid until ")


def test_a_broker_with_an_expired_certificate_starts(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("old", expired=True)
    tls = {"certificate": certificate, "key": key}
    with running("uvloop", tmp_path, tls=tls) as started:
        assert "WARNING" in started.expect_log("old.pem expired on 2021-03-04T05:06:07Z")
        with pytest.raises(ssl.SSLCertVerificationError, match="expired"):
            serial_of(started.tls_port, authority)
        started.expect_log("the broker's certificate has expired")
        started.connect(None).close()


def test_an_unreadable_certificate_prevents_startup(tmp_path: Path) -> None:
    with (
        pytest.raises(StartError, match=r"tls\.certificate: /none cannot be read"),
        broker(tls_listeners=["127.0.0.1:0"], tls={"certificate": "/none"}),
    ):
        pass


def test_a_broker_can_run_with_only_tls_listeners(authority: Authority) -> None:
    with broker(listeners=[], tls_listeners=["127.0.0.1:0"], tls=authority.tls()) as started:
        assert started.port == started.tls_port != 0


def test_a_tls_address_in_use_is_named_in_the_startup_error(authority: Authority) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with (
            pytest.raises(StartError, match=f"cannot listen on {address}: .* in use"),
            broker(tls_listeners=[address], tls=authority.tls()),
        ):
            pass


def send_sighup(process: BrokerProcess, expected: str) -> str:
    """Send SIGHUP, and return the next log line that matches `expected`."""
    start = len(process.lines)
    process.send_signal(signal.SIGHUP)
    return process.expect_log(expected, start)


# The signal must come before the broker notices the new files by itself.
@pytest.mark.long
def test_sighup_reloads_valid_certificates_and_rejects_invalid_ones(
    authority: Authority, tmp_path: Path
) -> None:
    certificate, key = authority.issue("broker")
    tls = {"certificate": certificate, "key": key}
    with broker_process(tmp_path / "data", tls_listeners=["127.0.0.1:0"], tls=tls) as process:
        first = serial_of(process.tls_port, authority)
        raw = socket.create_connection(("127.0.0.1", process.tls_port), timeout=WAIT_S)
        with authority.client().wrap_socket(raw, server_hostname="localhost") as before:
            authority.issue("broker")
            assert serial_of(process.tls_port, authority) == first
            send_sighup(process, "INFO .* TLS certificates reloaded")
            second = serial_of(process.tls_port, authority)
            assert second != first
            # Existing connections stay open.
            before.sendall(b"AMQP\x00\x00\x09\x01")
            assert before.recv(1) == b"\x01"

        shutil.copy(key, tmp_path / "good.key")
        os.truncate(key, 0)
        line = send_sighup(
            process, "ERROR .* TLS certificates not reloaded, the old ones stay in use"
        )
        assert f"tls.key: {key} does not contain a private key" in line
        assert serial_of(process.tls_port, authority) == second

        shutil.copy(authority.issue("other")[1], key)
        line = send_sighup(process, "ERROR .* TLS certificates not reloaded")
        assert f"tls.key: {key} is not the key of the certificate in {certificate}" in line
        assert serial_of(process.tls_port, authority) == second

        shutil.copy(tmp_path / "good.key", key)
        send_sighup(process, "INFO .* TLS certificates reloaded")
        assert serial_of(process.tls_port, authority) == second


# The signal must come before the broker notices the new files by itself.
@pytest.mark.long
def test_sighup_reloads_the_trusted_ca_certificates(authority: Authority, tmp_path: Path) -> None:
    other = Authority(tmp_path, "other")
    accepted = tmp_path / "accepted.pem"
    shutil.copy(authority.file, accepted)
    tls = authority.tls(client_certificates="required", ca_certificates=str(accepted))
    ann, bob = authority.issue("ann"), other.issue("bob")
    with broker_process(tmp_path / "data", tls_listeners=["127.0.0.1:0"], tls=tls) as process:

        def is_let_in(certificate: tuple[str, str]) -> bool:
            raw = socket.create_connection(("127.0.0.1", process.tls_port), timeout=WAIT_S)
            context = authority.client(certificate)
            try:
                with context.wrap_socket(raw, server_hostname="localhost") as client:
                    client.sendall(b"AMQP\x00\x00\x09\x01")
                    return client.recv(1) == b"\x01"
            except OSError:
                return False

        assert (is_let_in(ann), is_let_in(bob)) == (True, False)
        shutil.copy(other.file, accepted)
        send_sighup(process, "INFO .* TLS certificates reloaded")
        assert (is_let_in(ann), is_let_in(bob)) == (False, True)


def test_sighup_without_tls_leaves_the_broker_running(tmp_path: Path) -> None:
    with broker_process(tmp_path) as process:
        send_sighup(process, "not read from a file: reloading only the certificates")
        process.connect().close()
