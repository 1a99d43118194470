"""AMQP URIs are parsed like RabbitMQ's, and never reveal their credentials."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.text.redaction import without_secrets
from amqbroker.transfer.relay.uris import InvalidUriError, TlsOptions, local_uri, parse_uri


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("amqp://", ("", 0, "/", None, None)),
        ("amqp:///v", ("", 0, "v", None, None)),
        ("amqp://ann:p%40ss@/%2F", ("", 0, "/", "ann", "p@ss")),
        ("amqp://host", ("host", 5672, "/", None, None)),
        ("amqps://ann@host/", ("host", 5671, "/", "ann", None)),
        ("amqp://ann:@[::1]:7/a%2Fb", ("::1", 7, "a/b", "ann", "")),
    ],
)
def test_a_uri_is_split_into_host_port_vhost_and_credentials(text, parts):
    uri = parse_uri(text)
    assert (uri.host, uri.port, uri.vhost, uri.user, uri.password) == parts


def test_query_options_are_parsed():
    uri = parse_uri(
        "amqps://h?heartbeat=0&connection_timeout=1500&frame_max=8192&auth_mechanism=external"
        "&verify=verify_none&cacertfile=a&certfile=c&keyfile=k&password=p&password_file=f&other=1"
    )
    assert (uri.heartbeat_s, uri.connect_timeout_s, uri.frame_max) == (0, 1.5, 8192)
    assert (uri.mechanism, uri.tls) == ("EXTERNAL", TlsOptions(False, "", "a", "c", "k", "p"))
    assert uri.files() == ["f", "a", "c", "k"]


@pytest.mark.parametrize("credentials", ["ann:s3cret", "a@b:s3cret", "ann:a 'b\"s3cret"])
def test_str_repr_and_redaction_hide_the_password(credentials):
    text = f"amqps://{credentials}@h:1/v?password=s3cret@s3cret"
    assert str(parse_uri(text)) == "amqps://h:1/v"
    assert "s3cret" not in f"{parse_uri(text)!r} {without_secrets(text)}"


def test_local_uri_equals_a_parsed_uri_without_a_host():
    assert local_uri("a/b") == parse_uri("amqp:///a%2Fb")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("ftp://ann:s3cret@h", "must start with amqp://"),
        ("amqp://ann:s3cret", "the port must be a number"),
        ("amqp://ann:12/s3cret@h", "must be percent-encoded"),
        ("amqp://ann:12?s3cret@h", "must be percent-encoded"),
        ("amqp://ann:s3cret#@h", "must be percent-encoded"),
        ("amqp://ann:s3cret@h:70000", "the port must be a number"),
        ("amqp://ann:s3cret@:5672", "a port but no host"),
        ("amqp://ann:s3cret@[::1", "the host is malformed"),
        ("amqp://ann:s3cret@a b", "the host is malformed"),
        ("amqp://ann:s3cret@h\n", "control character"),
        ("amqp://ann:s3cret%FF@h", "the password is not valid UTF-8"),
        ("amqp://ann:s3cret%00@h", "null character"),
        ("amqp://h/a/b", "%2F"),
        ("amqp://h/" + "v" * 256, "longer than 255 bytes"),
        ("amqp://h?" + "v" * 9000, "longer than 8192"),
        ("amqp://h?heartbeat=soon", "heartbeat must be"),
        ("amqp://h?channel_max=1", "channel_max must be"),
        ("amqp://h?auth_mechanism=magic", "auth_mechanism must be"),
        ("amqps://h?verify=no", "verify must be"),
        ("amqps:///v", "need a host"),
    ],
    ids=lambda value: value[:30],
)
def test_a_malformed_uri_is_refused_without_revealing_its_password(text, reason):
    with pytest.raises(InvalidUriError, match=reason) as caught:
        parse_uri(text)
    assert "s3cret" not in str(caught.value)


@given(st.text("a1:/@?&=%[]#. é"))
def test_any_text_is_parsed_or_refused(rest):
    try:
        uri = parse_uri("amqp://" + rest)
    except InvalidUriError:
        return
    assert "@" not in str(uri)
