"""Exporting definitions for a rollback to RabbitMQ.

interop/rabbitmq_versions imports such definitions into a real RabbitMQ.
"""

import copy

import pytest

from amqbroker.management.definitions.rollback import Rollback


def export(**sections):
    empty = {name: [] for name in ("users", "parameters", "policies", "queues", "exchanges")}
    named = {
        name: [{"vhost": "/", "name": "n", **item} for item in items]
        for name, items in sections.items()
    }
    return empty | named


@pytest.mark.parametrize(
    ("key", "value", "accepted_by"),
    [
        ("max-length", 1, [(3, 10), (3, 13), (4, 2), (4, 3)]),
        ("queue-master-locator", "random", [(3, 10), (3, 13), (4, 2)]),
        ("link-ids", True, []),
        ("partition-homes", ["east"], []),
        ("delayed-retry-min", 1, [(4, 3)]),
        ("ha-mode", "all", [(3, 10), (3, 13)]),
        ("delivery-limit", -1, [(4, 2), (4, 3)]),
    ],
)
def test_a_policy_keeps_the_keys_that_the_version_accepts(key, value, accepted_by):
    exported = export(policies=[{"definition": {"expires": 1, key: value}}])
    for version in ((3, 10), (3, 13), (4, 2), (4, 3)):
        rollback = Rollback(exported, version)
        policy, *_ = rollback.document["policies"]
        if version in accepted_by:
            assert (rollback.document, rollback.omissions) == (exported, [])
        else:
            assert policy["definition"] == {"expires": 1}
            assert rollback.omissions == [f"{key} of policy 'n' in vhost '/'"]


def test_entries_without_accepted_settings_are_omitted():
    exported = export(
        policies=[{"definition": {"link-ids": True}}],
        parameters=[
            {"component": "operator_policy", "value": {"definition": {"min-in-sync": 2}}},
            {"component": "vhost-limits", "value": {"max-publish-rate": 5}},
            {"component": "shovel", "value": {"dest-queue": "q", "dest-keep-address": True}},
        ],
    )
    original = copy.deepcopy(exported)
    rollback = Rollback(exported, (4, 2))
    assert rollback.document == export()
    assert "shovel 'n' in vhost '/', which has dest-keep-address" in rollback.omissions
    assert exported == original


def test_only_quorum_queues_keep_a_delivery_limit():
    arguments = {"x-delivery-limit": 0, "x-group-header": "g"}
    queues = [{"type": name, "arguments": arguments} for name in ("classic", "quorum")]
    classic, quorum = Rollback(export(queues=queues), (4, 2)).document["queues"]
    assert (classic["arguments"], quorum["arguments"]) == ({"x-group-header": "g"}, arguments)


def test_required_plugins_are_named():
    exported = export(
        exchanges=[{"type": "topic"}, {"type": "x-consistent-hash"}],
        policies=[{"definition": {"federation-upstream-set": "all"}}],
    )
    assert Rollback(exported, (4, 2)).required_plugins() == [
        "rabbitmq_consistent_hash_exchange",
        "rabbitmq_federation",
    ]


def test_a_queue_with_a_schedule_header_is_named():
    queues = [{"type": "classic", "arguments": each} for each in ({}, {"x-schedule-header": "eta"})]
    [warning] = Rollback(export(queues=queues), (4, 2)).schedule_warnings()
    assert "ignores x-schedule-header of queue 'n'" in warning


@pytest.mark.parametrize(("version", "kept"), [((4, 2), 3), ((4, 3), 0)])
def test_a_classic_queue_keeps_the_arguments_that_the_version_accepts(version, kept):
    arguments = {"x-consumer-timeout": 1, "x-queue-version": 1, "x-queue-master-locator": "random"}
    exported = export(queues=[{"type": "classic", "arguments": arguments}])
    [queue] = Rollback(exported, version).document["queues"]
    assert len(queue["arguments"]) == kept


def test_an_omitted_key_does_not_spread_a_limit_to_other_queue_types():
    policy = {"apply-to": "queues", "definition": {"ha-mode": "all", "max-length": 1}}
    [adapted] = Rollback(export(policies=[policy]), (4, 2)).document["policies"]
    assert adapted["apply-to"] == "classic_queues"


@pytest.mark.parametrize(("key", "expected"), [("delivery-limit", ["queues"]), ("max-length", [])])
def test_an_old_version_gets_a_typed_policy_only_if_its_keys_confine_it(key, expected):
    policy = {"apply-to": "quorum_queues", "definition": {key: 1}}
    rollback = Rollback(export(policies=[policy]), (3, 10))
    assert [each["apply-to"] for each in rollback.document["policies"]] == expected
    assert bool(rollback.omissions) == (not expected)


def test_the_modulus_exchange_needs_no_plugin_from_4_3_on():
    document = export(exchanges=[{"type": "x-modulus-hash"}])
    needed = [Rollback(document, version).required_plugins() for version in ((4, 2), (4, 3))]
    assert needed == [["rabbitmq_sharding"], []]
