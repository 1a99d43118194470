"""Warnings about settings that are valid but probably unintended."""

from __future__ import annotations

from pathlib import Path

from amqbroker.config import Config, config_warnings, load


def said(text: str, source: str = "a.yaml") -> list[str]:
    return [str(remark) for remark in config_warnings(load(text, source), text, source)]


def test_a_file_that_means_what_it_says() -> None:
    assert said("log: {level: debug}") == []
    assert config_warnings(Config(), "", "") == []


def test_an_empty_file() -> None:
    assert said(" \n") == ["a.yaml: the file is empty: all settings have their defaults"]


def test_the_lines_around_an_example() -> None:
    text = "```yaml\nlog:\n  level: debug\n```\n"
    assert load(text).log.level == "debug"
    assert said(text) == ["a.yaml: ignoring Markdown code fences (```)"]


def test_an_empty_password() -> None:
    text = 'users: [{name: ann, password: ""}]'
    assert said(text) == [
        "a.yaml: the user 'ann' has an empty password, so password login is disabled"
    ]


def test_the_published_cluster_secret() -> None:
    text = (Path(__file__).parents[2] / "config" / "cluster.yaml").read_text()
    (warning,) = said(text)
    assert "cluster.secret is the published example" in warning
    assert said(text.replace("change me", "8c1f3e0a")) == []


def test_a_plain_listener_beside_certificate_only_logins() -> None:
    text = (
        "tls_listeners: [127.0.0.1]\n"
        "tls: {certificate: a, ca_certificates: b, client_certificates: required,"
        " mechanisms: [EXTERNAL]}\n"
    )
    (warning,) = said(text)
    assert "the listener 127.0.0.1:5672 accepts passwords" in warning
    assert said(text + "listeners: []") == []


def test_tokens_with_neither_issuer_nor_audience_checked() -> None:
    oauth = "resource_server_id: a, jwks_file: b, verify_iss: false, verify_aud: false"
    (warning,) = said(f"auth: {{oauth: {{{oauth}}}}}")
    assert "neither the issuer nor the audience" in warning
