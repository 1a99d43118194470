"""Translation of RabbitMQ's listener settings for the HTTP API and the metrics."""

import pytest

from tests.deployment.translation.examples import MUTUAL_TLS, OAUTH

HTTPS = "management.ssl.certfile = web.pem"
LEGACY_HTTPS = ("management.listener.ssl = true", "management.listener.ssl_opts.certfile = web.pem")


@pytest.mark.parametrize(
    ("lines", "plugins", "plain", "secure"),
    [
        ([], None, [], []),
        (["management.tcp.port = 1"], [], [], []),
        ([], ["shovel_management"], ["0.0.0.0:15672"], []),
        (["management.tcp.ip = 127.0.0.1"], None, ["127.0.0.1:15672"], []),
        (["management.listener.port = 1"], None, ["0.0.0.0:1"], []),
        ([HTTPS], None, [], ["0.0.0.0:15671"]),
        ([HTTPS, "management.tcp.port = 1"], None, ["0.0.0.0:1"], ["0.0.0.0:15671"]),
        ([*LEGACY_HTTPS, "management.listener.port = 1"], None, [], ["0.0.0.0:1"]),
        (["management.disable_basic_auth = true"], None, [], []),
    ],
)
def test_management_listeners_are_opened_only_where_rabbitmq_had_them(
    translate, lines, plugins, plain, secure
):
    management = translate(*lines, plugins=plugins).config.management
    assert list(map(str, management.listeners)) == plain
    assert list(map(str, management.tls_listeners)) == secure


def test_https_does_not_inherit_amqps_client_certificate_checks(translate):
    https = translate(*MUTUAL_TLS, HTTPS).config.https()
    assert (https.certificate, https.client_certificates) == ("web.pem", "none")


def test_passwords_can_be_refused_while_tokens_are_accepted(translate):
    management = translate(*OAUTH, "management.disable_basic_auth = true").config.management
    assert (len(management.listeners), management.basic_auth) == (1, False)


@pytest.mark.parametrize(
    ("lines", "plugins", "addresses"),
    [
        ([], ["prometheus"], ["0.0.0.0:15692"]),
        (["prometheus.tcp.port = 1"], [], []),
        (["prometheus.tcp.listener = none", "prometheus.ssl.port = 1"], None, []),
        (["prometheus.authentication.enabled = true", "prometheus.tcp.port = 1"], None, []),
    ],
)
def test_metrics_are_served_only_if_rabbitmq_served_them_without_a_login(
    translate, lines, plugins, addresses
):
    management = translate(*lines, plugins=plugins).config.management
    assert list(map(str, management.metrics_listeners)) == addresses


def test_metrics_for_each_object_are_kept(translate):
    outcome = translate("prometheus.return_per_object_metrics = true")
    assert outcome.config.management.metrics_per_object


def test_additional_listeners_join_the_usual_ones(translate):
    management = translate(
        "management.listeners.tcp.1 = 127.0.0.1:8080",
        "management.ssl.certfile = web.pem",
        "management.listeners.ssl.1 = 8443",
        "prometheus.listeners.tcp.1 = 9000",
    ).config.management
    assert list(map(str, management.listeners)) == ["127.0.0.1:8080"]
    assert list(map(str, management.tls_listeners)) == ["0.0.0.0:15671", "0.0.0.0:8443"]
    assert list(map(str, management.metrics_listeners)) == ["0.0.0.0:15692", "0.0.0.0:9000"]


def test_an_additional_metrics_listener_stays_closed_if_it_needs_a_login(translate):
    lines = ("prometheus.listeners.tcp.1 = 9000", "prometheus.authentication.enabled = true")
    assert not translate(*lines).config.management.metrics_listeners
