"""The rules of a queue, from its arguments and policies."""

from amqbroker.queues.rules.effective import (
    DROP_HEAD,
    NO_LIMIT,
    REJECT_PUBLISH,
    REJECT_PUBLISH_DLX,
    Rules,
)
from amqbroker.queues.rules.policies import ALL, Policy


def test_default_rules_have_no_limits_expiry_or_dead_letter_exchange() -> None:
    rules = Rules({})
    assert rules.message_ttl_ms == rules.expires_ms == rules.delivery_limit == NO_LIMIT
    assert rules.max_length == rules.max_length_bytes == rules.max_priority == NO_LIMIT
    assert rules.overflow == DROP_HEAD
    assert rules.dead_letter_exchange is None
    assert rules.dead_letter_key is None


def test_queue_arguments_become_rules() -> None:
    """Zero and the default exchange's empty name count as values, not as unset."""
    rules = Rules(
        {
            "x-message-ttl": 0,
            "x-expires": 5,
            "x-max-length": 3,
            "x-max-length-bytes": 4,
            "x-max-priority": 9,
            "x-delivery-limit": 2,
            "x-overflow": "reject-publish-dlx",
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "dead",
        }
    )
    assert (rules.message_ttl_ms, rules.expires_ms) == (0, 5)
    assert (rules.max_length, rules.max_length_bytes) == (3, 4)
    assert (rules.max_priority, rules.delivery_limit) == (9, 2)
    assert rules.overflow == REJECT_PUBLISH_DLX
    assert (rules.dead_letter_exchange, rules.dead_letter_key) == ("", "dead")


def test_the_smaller_of_an_argument_limit_and_a_policy_limit_applies() -> None:
    """For settings that are strings, the argument overrides the policy."""
    policy = Policy(
        "p",
        "",
        "all",
        0,
        {
            "message-ttl": 5,
            "expires": 50,
            "max-length": 7,
            "consumer-timeout": 9,
            "overflow": "reject-publish",
            "dead-letter-exchange": "by-policy",
            "dead-letter-routing-key": "by-policy",
        },
    )
    rules = Rules(
        {
            "x-message-ttl": 9,
            "x-expires": 40,
            "x-max-length-bytes": 3,
            "x-consumer-timeout": 8,
            "x-overflow": "drop-head",
            "x-dead-letter-exchange": "",
        },
        policy,
    )
    assert (rules.message_ttl_ms, rules.expires_ms) == (5, 40)
    assert (rules.max_length, rules.max_length_bytes) == (7, 3)
    assert rules.consumer_timeout_ms == 8
    assert rules.overflow == DROP_HEAD
    assert (rules.dead_letter_exchange, rules.dead_letter_key) == ("", "by-policy")


def test_a_policy_delivery_limit_overrides_an_unlimited_argument() -> None:
    policy = Policy("p", "", "all", 0, {"delivery-limit": 4, "overflow": "reject-publish"})
    rules = Rules({"x-delivery-limit": -1}, None, policy)
    assert rules.delivery_limit == 4
    assert rules.overflow == REJECT_PUBLISH
    assert Rules({"x-delivery-limit": -1}).delivery_limit == NO_LIMIT


def test_a_policy_cannot_set_max_priority() -> None:
    assert Rules({}, Policy("p", "", "all", 0, {"max-priority": 4})).max_priority == NO_LIMIT


def test_a_policy_cannot_set_drop_head_on_a_queue_with_groups() -> None:
    policy = Policy("p", "", ALL, 0, {"overflow": "drop-head", "group-limit": 3})
    rules = Rules({"x-group-header": "customer", "x-group-limit": 5}, policy)
    assert (rules.overflow, rules.group_limit) == (REJECT_PUBLISH, 3)


def test_an_overflow_policy_overrides_the_argument_only_on_a_quorum_queue() -> None:
    rejects = Policy("p", "", ALL, 0, {"overflow": "reject-publish"})
    drops = Policy("p", "", ALL, 0, {"overflow": "drop-head"})
    silent = Policy("p", "", ALL, 0, {"max-length": 1})
    quorum = {"x-queue-type": "quorum"}
    assert Rules({**quorum, "x-overflow": "drop-head"}, rejects).overflow == REJECT_PUBLISH
    assert Rules({**quorum, "x-overflow": "drop-head"}, None, rejects).overflow == REJECT_PUBLISH
    assert Rules({**quorum, "x-overflow": "reject-publish"}, drops).overflow == DROP_HEAD
    assert Rules({**quorum, "x-overflow": "reject-publish"}, silent).overflow == REJECT_PUBLISH
    assert Rules({**quorum, "x-group-header": "key"}, drops).overflow == REJECT_PUBLISH
    assert Rules({"x-overflow": "drop-head"}, rejects).overflow == DROP_HEAD


def test_a_policy_lowers_a_group_limit_and_never_raises_it() -> None:
    five = Policy("p", "", ALL, 0, {"group-limit": 5})
    grouped = {"x-group-header": "key"}
    assert Rules(grouped, five).group_limit == Rules(grouped, None, five).group_limit == 1
    assert Rules({**grouped, "x-group-limit": 3}, five).group_limit == 3
    assert Rules({**grouped, "x-group-limit": 9}, five).group_limit == 5
