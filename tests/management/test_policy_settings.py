"""Validation of policy definitions, with RabbitMQ's error messages."""

import pytest

from amqbroker.management.policy_settings import definition_error, has_effect


@pytest.mark.parametrize(
    "definition",
    [
        {"message-ttl": 0, "expires": 1, "max-length": 0, "max-length-bytes": 0},
        {"overflow": "reject-publish-dlx", "dead-letter-exchange": "", "delivery-limit": -1},
        {"dead-letter-routing-key": "k", "dead-letter-strategy": "at-least-once"},
        {"alternate-exchange": "a", "consumer-timeout": 5},
        {"delayed-retry-type": "failed", "delayed-retry-min": 5, "delayed-retry-max": 5},
        {"delayed-retry-type": "disabled", "delayed-retry-multiplier": 1},
        {"queue-mode": "lazy", "queue-version": 2, "queue-master-locator": "min-masters"},
        {"queue-leader-locator": "balanced", "max-age": "7D", "initial-cluster-size": 3},
        {"ha-mode": "all", "ha-sync-mode": "automatic", "ha-sync-batch-size": 1},
        {"ha-mode": "exactly", "ha-params": 2, "ha-promote-on-shutdown": "always"},
        {"ha-mode": "nodes", "ha-params": ["a@b"], "ha-promote-on-failure": "when-synced"},
        {"min-in-sync": 1, "replication": "async"},
        {"ha-mode": "all", "min-in-sync": 3, "replication": "sync"},
    ],
)
def test_valid_policy_definitions_are_accepted(definition: dict[str, object]) -> None:
    assert definition_error(definition, False) is None


@pytest.mark.parametrize(
    ("definition", "text"),
    [
        ({}, "no policy provided"),
        ({"foo": 1}, '[{<<"foo">>,1}] are not recognised policy settings'),
        ({"foo": 1, "expires": 0}, "0 is not a valid queue expiry"),
        ({"message-ttl": -1}, "-1 is not a valid message TTL"),
        ({"message-ttl": True}, "true is not a valid message TTL"),
        ({"message-ttl": 1.5}, "1.5 is not a valid message TTL"),
        ({"max-length": "5"}, '<<"5">> is not a valid maximum length'),
        ({"max-length-bytes": None}, "null is not a valid maximum length in bytes"),
        ({"max-length": 2**63}, "9223372036854775808 is not a valid maximum length"),
        ({"overflow": "x"}, '<<"x">> is not a valid overflow value'),
        ({"dead-letter-exchange": 1}, "1 is not a valid dead letter exchange name"),
        ({"dead-letter-routing-key": []}, "[] is not a valid dead letter routing key"),
        ({"alternate-exchange": 5}, "5 is not a valid alternate exchange name"),
        ({"consumer-timeout": 0}, "0 is not a valid consumer timeout"),
        ({"delivery-limit": -2}, "-2 is not a valid delivery limit"),
        ({"delayed-retry-type": "some"}, '<<"some">> is not a valid delayed retry type'),
        ({"delayed-retry-min": 0}, "0 is not a valid delayed retry minimum"),
        (
            {"delayed-retry-type": "all"},
            "delayed-retry-min must be specified to specify delayed-retry-type",
        ),
        (
            {"delayed-retry-min": 5, "delayed-retry-max": 4},
            "delayed-retry-max is smaller than delayed-retry-min",
        ),
        (
            {"delayed-retry-min": 5, "delayed-retry-max": 5, "delayed-retry-jitter": 1},
            "delayed-retry-jitter needs a delayed-retry-max that exceeds delayed-retry-min",
        ),
        ({"queue-mode": "eager"}, '<<"eager">> is not a valid queue-mode value'),
        ({"queue-version": True}, "true is not a valid queue-version value"),
        ({"queue-version": 2.0}, "2.0 is not a valid queue-version value"),
        (
            {"stream-filter-size-bytes": 256},
            "256 is not a valid filter size. Valid range is 16-255",
        ),
        ({"min-in-sync": 0}, "0 is not a valid number of nodes in sync"),
        ({"min-in-sync": "2"}, '<<"2">> is not a valid number of nodes in sync'),
        ({"replication": "never"}, '<<"never">> is not a valid replication value'),
        ({"max-age": "7"}, '<<"7">> is not a valid max age'),
        (
            {"ha-params": 2},
            "ha-mode must be specified to specify ha-params, ha-sync-mode or "
            "ha-promote-on-shutdown",
        ),
        ({"ha-mode": "some"}, '<<"some">> is not a valid ha-mode value'),
        ({"ha-mode": ["all"]}, '[<<"all">>] is not a valid ha-mode value'),
        ({"ha-mode": "all", "ha-params": 1}, 'ha-mode="all" does not take parameters'),
        ({"ha-mode": "exactly"}, 'ha-mode="exactly" takes an integer, none given'),
        ({"ha-mode": "exactly", "ha-params": 0}, 'ha-mode="exactly" takes an integer, 0 given'),
        ({"ha-mode": "nodes"}, 'ha-mode="nodes" takes a list, none given'),
        ({"ha-mode": "nodes", "ha-params": []}, 'ha-mode="nodes" list must be non-empty'),
        (
            {"ha-mode": "nodes", "ha-params": ["a", 1]},
            'ha-mode="nodes" takes a list of strings, [1] was not a string',
        ),
        (
            {"ha-mode": "all", "ha-sync-mode": "x"},
            'ha-sync-mode must be "manual" or "automatic", got <<"x">>',
        ),
        (
            {"ha-mode": "all", "ha-sync-batch-size": 0},
            "ha-sync-batch-size takes an integer greater than 0, 0 given",
        ),
        (
            {"ha-mode": "all", "ha-promote-on-failure": "x"},
            'ha-promote-on-failure must be "always" or "when-synced", got <<"x">>',
        ),
    ],
)
def test_an_invalid_definition_gets_rabbitmqs_error_text(
    definition: dict[str, object], text: str
) -> None:
    error = definition_error(definition, False)
    assert error is not None
    assert error.text == text


@pytest.mark.parametrize(
    ("definition", "plain"),
    [
        ({}, "the definition is empty"),
        ({"max-lenght": 5}, "unknown policy setting 'max-lenght'; did you mean 'max-length'?"),
        ({"foo": 1, "bar": 2}, "unknown policy setting 'foo'\nunknown policy setting 'bar'"),
        ({"max-length": "5"}, 'max-length must be a whole number from 0, not "5"'),
        ({"expires": 0}, "expires must be a whole number of milliseconds from 1, not 0"),
        (
            {"overflow": "x"},
            'overflow must be one of drop-head, reject-publish, reject-publish-dlx, not "x"',
        ),
        ({"ha-params": 2}, "ha-params needs ha-mode"),
        ({"ha-mode": "some"}, 'ha-mode must be all, exactly or nodes, not "some"'),
        ({"ha-mode": "all", "ha-params": 1}, "ha-mode all takes no ha-params"),
        ({"ha-mode": "exactly"}, "ha-mode exactly needs ha-params: a whole number from 1"),
        (
            {"ha-mode": "nodes", "ha-params": ["a", 1]},
            'ha-params must be a list of node names, not ["a", 1]',
        ),
        (
            {"ha-mode": "all", "ha-sync-mode": "x"},
            'ha-sync-mode must be manual or automatic, not "x"',
        ),
    ],
)
def test_an_invalid_definition_has_a_plain_explanation(
    definition: dict[str, object], plain: str
) -> None:
    error = definition_error(definition, False)
    assert error is not None
    assert error.plain_text == plain


def test_operator_policies_set_limits_only() -> None:
    assert definition_error({"max-length": 5, "expires": 1}, True) is None
    assert definition_error({"overflow": "reject-publish", "queue-version": 2}, True) is None
    assert definition_error({"min-in-sync": 2, "replication": "sync"}, True) is None
    assert definition_error({"max-length": 5, "dead-letter-exchange": "x"}, True) == (
        '[{<<"dead-letter-exchange">>,<<"x">>}] are not recognised policy settings',
        "dead-letter-exchange is not allowed in operator policies",
    )


@pytest.mark.parametrize(
    ("setting", "alone", "in_cluster"),
    [
        ("max-length", True, True),
        ("ha-mode", False, True),
        ("queue-master-locator", False, True),
        ("min-in-sync", False, True),
        ("ha-sync-mode", False, False),
        ("queue-mode", False, False),
    ],
)
def test_some_settings_have_an_effect_in_a_cluster_only(
    setting: str, alone: bool, in_cluster: bool
) -> None:
    assert has_effect(setting, in_cluster=False) == alone
    assert has_effect(setting, in_cluster=True) == in_cluster


def test_consumer_disconnected_timeout_is_accepted_without_effect() -> None:
    setting = "consumer-disconnected-timeout"
    assert definition_error({setting: 5000}, operator=False) is None
    assert definition_error({setting: "soon"}, operator=False) is not None
    assert not has_effect(setting, in_cluster=True)


@pytest.mark.parametrize(
    ("definition", "error"),
    [
        ({"federation-upstream-set": "all", "partition-homes": ["east", "west"]}, ""),
        ({"federation-upstream-pattern": "^e", "partition-homes": "east"}, ""),
        ({"federation-upstream": 1}, "1 is not a valid federation upstream name"),
        ({"federation-upstream": "a", "federation-upstream-set": "b"}, "cannot specify"),
        ({"federation-upstream-pattern": "("}, "could not compile pattern ( to"),
        ({"partition-homes": []}, "is not a valid list of cluster names"),
        ({"partition-homes": ["east", 2]}, "is not a valid list of cluster names"),
        ({"partition-homes": [""]}, "is not a valid list of cluster names"),
    ],
)
def test_federation_policy_keys_are_validated(definition, error):
    reason = definition_error(definition, False)
    assert (reason is None) if not error else error in reason.text
