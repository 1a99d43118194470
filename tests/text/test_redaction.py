"""Redaction of secrets in strings."""

import pytest

from amqbroker.text.redaction import text_without_secrets, without_secrets


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("amqp://ann:s3cret@host:5672/%2f", "amqp://ann:***@host:5672/%2f"),
        ("amqp://ann:s3/c:r@t@host", "amqp://ann:***@host"),
        ("amqps://host?key=a.pem&password=s3cret&verify=x", None),
        ('{"src-uri": "amqp://:s3cret@a", "dest-uri": ["amqp://b"]', None),
        ("""{'password': 's3cret', "password_hash":"s3cret"}""", None),
        ("http://host:15672/a and amqp://ann@host", "http://host:15672/a and amqp://ann@host"),
        ("cluster.secret: 16 characters are needed", "cluster.secret: 16 characters are needed"),
        ('{"tls.password": "s3cret", secret: s3cret}', None),
        ("the password is wrong: try again", "the password is wrong: try again"),
    ],
)
def test_passwords_in_uris_and_json_are_redacted(text: str, shown: str | None) -> None:
    hidden = text_without_secrets(text)
    assert "s3cret" not in hidden
    assert hidden == shown or (shown is None and "***" in hidden)


@pytest.mark.long
@pytest.mark.parametrize("unit", ["a", "://:", ".password"])
def test_a_very_long_word_is_redacted_in_one_pass(unit):
    """A quadratic search would exceed the test's time limit by hours."""
    word = unit * (2_000_000 // len(unit))
    assert text_without_secrets(f"{word} password=s3cret") == f"{word} password=***"


def test_redaction_preserves_the_structure_of_a_value() -> None:
    value = {"password": "a", "password_hash": None, "n": 1, "l": [{"u": "amqp://a:b@c"}, True]}
    assert without_secrets(value) == {
        "password": "***",
        "password_hash": None,
        "n": 1,
        "l": [{"u": "amqp://a:***@c"}, True],
    }
