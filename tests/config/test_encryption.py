"""The `encryption` section. No error or listing may reveal a key."""

from __future__ import annotations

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
