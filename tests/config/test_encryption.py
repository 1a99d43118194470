"""The `encryption` section. No error or listing may reveal a key."""

import pytest

from amqbroker.config import ConfigError, config_warnings, load
from amqbroker.config.display import redacted_settings
from amqbroker.config.encryption import parse_keys

ONE, TWO = "1" * 64, "aB" * 32


def test_keys_may_have_any_separator_and_comments() -> None:
    text = f"# rotated in May\r\n{TWO} # new\n\n{ONE},{TWO.lower()}\n"
    assert parse_keys(text) == [bytes.fromhex(TWO), bytes.fromhex(ONE)]


@pytest.mark.parametrize(
    ("section", "error"),
    [
        (f"keys: {ONE}, {TWO}0", "keys: key 2 is not 64 hexadecimal digits (it has 65 characters)"),
        ("keys: ','", "keys: found no key"),
        (f"keys: [{ONE}]", "keys: expected a string, got a list"),
        (f"key_file: {ONE}", "key_file: expected the path of a file"),
        (f'key_command: echo "{ONE}', "key_command: invalid quoting"),
        ("key_command: ' '", "key_command: the command is blank"),
        (f"keys: {ONE}\n  key_file: keys", "key_file: keys is also set"),
    ],
)
def test_errors_do_not_quote_keys(section: str, error: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load(f"encryption:\n  {section}\n", "file")
    assert f"encryption.{error}" in str(caught.value)
    assert ONE not in str(caught.value)
    assert TWO not in str(caught.value)


@pytest.mark.parametrize("source", ["keys", "key_command"])
def test_listings_hide_keys_and_commands(source: str) -> None:
    config = load(environ={f"AMQBROKER_ENCRYPTION_{source.upper()}": ONE})
    assert redacted_settings(config)["encryption"][source] == "***"


def test_an_encrypted_cluster_without_tls_gets_a_warning() -> None:
    cluster = {"name": "c", "node": "a", "secret": "s" * 32, "zookeeper": {"hosts": ["localhost"]}}
    config = load(options={"cluster": cluster, "encryption": {"keys": ONE}})
    (warning,) = config_warnings(config, "", "")
    assert "set cluster.tls" in warning.text


ALL_EMPTY = "encryption: {keys: '', key_file: '', key_command: '', plaintext: allow}"


@pytest.mark.parametrize(
    ("text", "environ", "is_reported"),
    [
        ("", {"AMQBROKER_ENCRYPTION_KEYS": ""}, True),
        ("", {"AMQBROKER_DEFAULT_ENCRYPTION_KEY_FILE": ""}, True),
        ("encryption: {key_file: ''}", {}, True),
        ("encryption:\n  key_command:\n", {}, True),
        ("encryption: {plaintext: warn}", {}, True),
        (ALL_EMPTY, {"AMQBROKER_ENCRYPTION_KEYS": ""}, True),
        (ALL_EMPTY, {}, False),
        ("encryption: {on_damage: stop}", {}, False),
        ("encryption: {key_file: keys}", {"AMQBROKER_ENCRYPTION_KEYS": ""}, False),
        ("encryption: {keys: '', plaintext: refuse}", {"AMQBROKER_ENCRYPTION_KEYS": ONE}, False),
    ],
)
def test_an_empty_key_source_gets_a_warning(
    text: str, environ: dict[str, str], is_reported: bool
) -> None:
    warnings = config_warnings(load(text, "", environ), text, "")
    assert any("stored in plaintext" in warning.text for warning in warnings) == is_reported


def test_a_missing_key_is_an_error_if_plaintext_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"file:1.*encryption\.plaintext: encryption is required"):
        load("encryption: {plaintext: refuse}", "file", {"AMQBROKER_ENCRYPTION_KEYS": ""})
