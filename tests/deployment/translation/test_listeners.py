"""Translation of RabbitMQ's settings for AMQP listeners and SASL mechanisms."""

import pytest

from amqbroker.auth.certificates import certificate_name
from tests.deployment.translation.examples import MUTUAL_TLS, TLS

BOTH = ("auth_mechanisms.2 = PLAIN", "auth_mechanisms.1 = EXTERNAL")


@pytest.mark.parametrize(
    ("lines", "addresses"),
    [
        (["listeners.tcp.a = 127.0.0.1:1", "listeners.tcp.b = ::1:2"], ["127.0.0.1:1", "[::1]:2"]),
        (["listeners.tcp.a = :::1", "listeners.tcp.b = 0.0.0.0:1"], ["0.0.0.0:1", "[::]:1"]),
        (["listeners.tcp.a = 1", "listeners.tcp = none"], []),
    ],
)
def test_tcp_listener_addresses_are_translated(translate, lines, addresses):
    assert list(map(str, translate(*lines).config.listeners)) == addresses


@pytest.mark.parametrize("address", ["localhost:5672", "65536", "127.0.0.1"])
def test_a_bad_address_is_invalid(translate, address):
    assert translate(f"listeners.tcp.a = {address}").keys("invalid") == ["listeners.tcp.a"]


def test_external_as_the_only_mechanism_disables_password_logins(translate):
    optional = "ssl_options.fail_if_no_peer_cert = false"
    config = translate(*MUTUAL_TLS, optional, "auth_mechanisms.1 = EXTERNAL").config
    assert config.listeners == ()
    assert {each.mechanisms for each in config.tls_listeners} == {("EXTERNAL",)}
    assert config.tls.certificate_name == "distinguished_name"


def test_only_tls_listeners_offer_external(translate):
    name = ("ssl_cert_login_from = subject_alternative_name", "ssl_cert_login_san_type = email")
    config = translate(*MUTUAL_TLS, *BOTH, *name).config
    assert config.listeners[0].mechanisms == ("PLAIN",)
    assert config.tls_listeners[0].mechanisms == ("EXTERNAL", "PLAIN")
    assert config.tls.certificate_name == "email"


@pytest.mark.parametrize(
    ("lines", "plugins"),
    [
        (TLS, None),
        (MUTUAL_TLS, []),
        (
            (*MUTUAL_TLS, "ssl_cert_login_from = subject_alt_name", "ssl_cert_login_san_index = 1"),
            None,
        ),
    ],
)
def test_external_is_dropped_unless_it_would_select_the_same_user(translate, lines, plugins):
    config = translate(*lines, *BOTH, plugins=plugins).config
    assert config.tls_listeners[0].mechanisms == ("PLAIN",)


def test_unsupported_mechanisms_do_not_fall_back_to_passwords(translate):
    outcome = translate(*TLS, "auth_mechanisms.1 = ANONYMOUS")
    assert (outcome.config.listeners, outcome.config.tls_listeners) == ((), ())
    assert outcome.keys("unsupported") == ["auth_mechanisms.1"]


def test_the_proxy_protocol_is_required_from_every_address(translate):
    config = translate(*TLS, "proxy_protocol = true").config
    listeners = config.listeners + config.tls_listeners
    assert {each.proxy_protocol for each in listeners} == {("0.0.0.0/0", "::/0")}


def test_several_common_names_identify_the_same_user_as_in_rabbitmq(translate):
    tls = translate(*MUTUAL_TLS, *BOTH, "ssl_cert_login_from = common_name").config.tls
    certificate = {"subject": ((("commonName", "Users"),), (("commonName", "ann"),))}
    assert certificate_name(certificate, tls.certificate_name) == "Users,ann"


def test_a_unix_socket_is_left_out(translate):
    outcome = translate(
        "listeners.tcp.1 = unix:/run/amqp.sock:0", "listeners.tcp.2 = 127.0.0.1:5673"
    )
    assert outcome.keys("unsupported") == ["listeners.tcp.1"]
    assert list(map(str, outcome.config.listeners)) == ["127.0.0.1:5673"]
