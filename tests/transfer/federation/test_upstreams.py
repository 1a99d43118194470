"""Upstream parameters, upstream sets, and their selection by policies."""

import json

import pytest

from amqbroker.auth.users import SOURCE_SEPARATOR
from amqbroker.core.definitions.parameters import Parameter
from amqbroker.core.vhost import VirtualHost
from amqbroker.queues.rules.policies import Policy
from amqbroker.transfer.federation.upstreams import (
    UPSTREAM,
    UPSTREAM_SET,
    Settings,
    Upstreams,
    parse_upstream,
    parse_upstream_set,
)
from amqbroker.transfer.relay.spec import InvalidLinkError

URI = "amqp://ann:s3cret@east"


def stored(value, **fields):
    return Parameter(json.dumps(value), **fields)


def select(parameters, definition):
    vhost = VirtualHost("/", None)
    vhost.parameters.update(parameters)
    return Upstreams(vhost).selected_by(Policy("p", "", "all", 0, definition))


def test_all_keys_of_rabbitmq_are_accepted():
    value = {
        **{"uri": [URI, "amqps://west"], "exchange": "x", "queue": "q", "consumer-tag": "t"},
        **{"prefetch-count": 5, "reconnect-delay": 0.5, "max-hops": 3, "trust-user-id": True},
        **{"expires": 9, "message-ttl": 0, "queue-type": "quorum", "ha-policy": "all"},
        **{"resource-cleanup-mode": "never", "ack-mode": "no-ack", "bind-nowait": True},
        "channel-use-mode": "single",
    }
    upstream = parse_upstream("/", "up", value)
    assert [uri.host for uri in upstream.uris] == ["east", "west"]
    assert upstream.settings == Settings(
        exchange="x",
        queue="q",
        consumer_tag="t",
        prefetch_count=5,
        reconnect_delay_s=0.5,
        trusts_user_id=True,
        max_hops=3,
        expires_ms=9,
        message_ttl_ms=0,
        queue_type="quorum",
        deletes_queue=False,
    )


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ([URI], "up should be a JSON object"),
        ({"max-hops": 1}, 'Key "uri" not found in up'),
        ({"uri": "s3cret"}, "not a valid URI"),
        ({"uri": URI, "max-hops": "2"}, "max-hops should be a number from 1"),
        ({"uri": URI, "max-hops": 0}, "max-hops should be a number from 1"),
        ({"uri": URI, "prefetch-count": 65536}, "prefetch-count should be a number"),
        ({"uri": URI, "expires": 0}, "expires should be a number from 1"),
        ({"uri": URI, "queue-type": "x"}, "queue-type should be one of"),
        ({"uri": URI, "ack-mode": "x"}, "ack-mode should be one of"),
        ({"uri": URI, "exchange": "x" * 256}, "exchange should be a string"),
        ({"uri": URI, "colour": URI}, "Unrecognised terms"),
    ],
)
def test_an_invalid_upstream_is_refused_without_showing_the_password(value, error):
    with pytest.raises(InvalidLinkError, match=error) as refused:
        parse_upstream("/", "up", value)
    assert "s3cret" not in str(refused.value)


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ({"upstream": "up"}, "some should be a list"),
        ([{"exchange": "x"}], 'Key "upstream" not found in some'),
        ([{"upstream": 1}], "upstream should be a string"),
        ([{"upstream": "up", "uri": URI}], "Unrecognised terms"),
        ([{"upstream": "up", "max-hops": None}], "max-hops should be"),
    ],
)
def test_an_invalid_set_is_refused(value, error):
    with pytest.raises(InvalidLinkError, match=error):
        parse_upstream_set("some", value)


@pytest.mark.parametrize(
    ("definition", "expected"),
    [
        ({"federation-upstream": "east"}, [("east", "e", 2)]),
        ({"federation-upstream": "missing"}, []),
        ({"federation-upstream-set": "all"}, [("east", "e", 2), ("west", "", 1)]),
        ({"federation-upstream-set": "some"}, [("east", "other", 2)]),
        ({"federation-upstream-set": "missing"}, []),
        ({"federation-upstream-pattern": "^w"}, [("west", "", 1)]),
        ({"max-length": 1}, []),
        # Older releases imported these keys without validating them.
        ({"federation-upstream-pattern": "("}, []),
        ({"federation-upstream": ["east"]}, []),
    ],
)
def test_a_policy_selects_upstreams(definition, expected):
    members = [{"upstream": "east", "exchange": "other"}, {"upstream": "missing"}]
    parameters = {
        (UPSTREAM, "west"): stored({"uri": URI}),
        (UPSTREAM, "east"): stored({"uri": URI, "exchange": "e", "max-hops": 2}),
        (UPSTREAM_SET, "some"): stored(members),
    }
    selected = select(parameters, definition)
    assert [(up.name, up.settings.exchange, up.settings.max_hops) for up in selected] == expected


EXTERNAL_ADMINISTRATOR = "oauth" + SOURCE_SEPARATOR + '["ann", ["administrator"], ""]'


@pytest.mark.parametrize(
    ("upstream_author", "set_author", "overrides", "is_allowed"),
    [
        ("", "eve", {}, True),
        ("", "eve", {"queue": "secret"}, False),
        ("bob", "eve", {"queue": "secret"}, False),
        ("eve", "eve", {"queue": "other"}, True),
        ("eve", "", {"queue": "other"}, True),
        ("eve", EXTERNAL_ADMINISTRATOR, {"queue": "other"}, True),
    ],
)
def test_an_upstream_set_cannot_override_another_authors_upstream(
    upstream_author, set_author, overrides, is_allowed
):
    parameters = {
        (UPSTREAM, "up"): stored({"uri": URI}, author=upstream_author),
        (UPSTREAM_SET, "some"): stored([{"upstream": "up", **overrides}], author=set_author),
    }
    [upstream] = select(parameters, {UPSTREAM_SET: "some"})
    assert upstream.author == upstream_author
    assert (upstream.error == "") == is_allowed


def test_parameters_of_older_releases_are_paused_and_may_be_invalid():
    parameters = {
        (UPSTREAM, "good"): stored({"uri": URI}),
        (UPSTREAM, "bad"): stored({}, is_legacy=True),
        (UPSTREAM_SET, "old"): stored([{"upstream": "good"}], is_legacy=True),
        (UPSTREAM_SET, "broken"): stored(7, is_legacy=True),
    }
    for key, name, error in [
        (UPSTREAM, "bad", 'Key "uri" not found in bad'),
        (UPSTREAM_SET, "old", ""),
        (UPSTREAM_SET, "broken", "broken should be a list of JSON objects"),
    ]:
        [upstream] = select(parameters, {key: name})
        assert (upstream.parameter, upstream.is_paused, upstream.error) == (
            (key, name),
            True,
            error,
        )


def test_a_uri_without_a_path_means_the_virtual_host_of_the_same_name():
    uris = ["amqp://", "amqp://east?heartbeat=5", "amqp://east/%2F", "amqp://east/other"]
    upstream = parse_upstream("shop", "up", {"uri": uris})
    assert [uri.vhost for uri in upstream.uris] == ["shop", "shop", "/", "other"]
