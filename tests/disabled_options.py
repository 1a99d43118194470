"""Disables a queue option in the broker, and names a test that must then fail.

As a pytest plugin, this module runs each test of `CHECKS` with its option disabled.
"""

import inspect
from annotationlib import Format

import pytest

from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.rules.policies import Policy
from amqbroker.queues.rules.settings import Settings

# For each test file, the options that it checks, and the test of each without the prefix `test_`.
_CHECKS_BY_FILE = {
    "semantics/test_queues.py": {"expires": "publishing_does_not_prevent_queue_expiry"},
    "semantics/test_expiry.py": {"message-ttl": "message_requeued_after_its_ttl_expires"},
    "semantics/test_acks.py": {
        "dead-letter-exchange": "rejected_messages_are_dead_lettered",
        "dead-letter-routing-key": "rejected_messages_are_dead_lettered",
        "consumer-timeout": "consumer_timeout_cancels_the_consumer",
    },
    "semantics/test_dead_letters.py": {
        "dead-letter-strategy": "at_most_once_dead_letters_are_dropped",
        "delivery-limit": "exceeding_the_delivery_limit_has_the_reason_delivery_limit",
    },
    "semantics/test_limits.py": {
        "max-length": "max_length_counts_ready_messages",
        "max-length-bytes": "max_length_bytes_counts_only_message_bodies",
        "overflow": "refused_messages_are_nacked",
    },
    "semantics/test_priorities.py": {"max-priority": "highest_priority_first_then_fifo"},
    "semantics/test_streams.py": {
        "queue-type": "the_oldest_messages_are_removed_with_age",
        "max-age": "the_oldest_messages_are_removed_with_age",
    },
    "queues/streams/test_initial_offset.py": {
        "stream-initial-offset": "a_consumer_of_the_empty_stream_gets_the_first_message"
    },
    "semantics/test_retries.py": {
        "delayed-retry-type": "retry_type_selects_which_requeues_are_delayed",
        "delayed-retry-min": "retry_type_selects_which_requeues_are_delayed",
        "delayed-retry-max": "backoff_grows_until_the_message_is_dead_lettered",
    },
    "queues/waiting/test_retries.py": {
        "delayed-retry-multiplier": "the_multiplier_makes_the_delays_grow_exponentially",
        "delayed-retry-jitter": (
            "messages_that_fail_together_return_at_the_times_that_a_search_shows"
        ),
    },
    "queues/waiting/test_groups.py": {
        "group-header": "group_limit_caps_unacked_messages",
        "group-limit": "group_limit_caps_unacked_messages",
    },
    "queues/waiting/test_schedule.py": {
        "schedule-header": "a_message_is_delivered_at_its_time_and_holds_up_no_other"
    },
    "queues/deduplication/test_cache.py": {
        "message-deduplication": "a_duplicate_is_confirmed_and_dropped",
        "cache-ttl": "an_id_expires_after_the_cache_ttl",
        "cache-size": "a_full_cache_evicts_the_oldest_ids",
    },
    "queues/deduplication/test_message_ids.py": {
        "deduplication-header": "several_headers_combine_into_one_deduplication_id"
    },
    "queues/test_link_ids.py": {"link-ids": "a_repeated_message_is_confirmed_and_dropped"},
    "queues/deduplication/test_until_finished.py": {
        "deduplication-mode": "an_id_is_free_once_its_message_is_finished"
    },
    "queues/rates/test_delivery_rate.py": {
        "delivery-rate": "all_consumers_share_one_burst_and_then_one_rate",
        "delivery-burst": "all_consumers_share_one_burst_and_then_one_rate",
        "group-delivery-rate": "a_throttled_group_holds_up_no_other_message",
        "group-delivery-burst": "a_throttled_group_holds_up_no_other_message",
    },
    "queues/test_priorities.py": {"strict-priorities": "a_policy_turns_priorities_off"},
    "sessions/consume/test_ack_timeouts.py": {
        "single-active-consumer": "the_next_single_active_consumer_gets_all_messages_in_order"
    },
    "core/definitions/test_policy_changes.py": {
        "alternate-exchange": "an_alternate_exchange_policy_invalidates_cached_routes"
    },
    "management/test_queue_settings.py": {
        "relaxed-checks-on-redeclaration": (
            "the_relaxed_checks_policy_allows_redeclaring_with_any_arguments"
        )
    },
    "cluster/replication/test_policies.py": {
        "queue-leader-locator": "locator_picks_the_node_with_fewest_leaders",
        "queue-master-locator": "policies_can_set_the_leader_locator",
        "ha-mode": "a_nodes_policy_restricts_the_leader_to_the_named_nodes",
        "ha-params": "a_nodes_policy_restricts_the_leader_to_the_named_nodes",
        "quorum-initial-group-size": "the_initial_size_sets_the_number_of_replicas",
        "initial-cluster-size": "the_initial_size_sets_the_number_of_replicas",
    },
    "cluster/replication/test_planner.py": {
        "min-in-sync": (
            "the_last_node_confirms_once_the_others_are_forgotten_or_min_in_sync_is_lowered"
        )
    },
    "cluster/test_components.py": {
        "replication": "an_async_replication_policy_releases_pending_confirms"
    },
    "transfer/federation/test_upstreams.py": {
        "federation-upstream": "a_policy_selects_upstreams",
        "federation-upstream-set": "a_policy_selects_upstreams",
        "federation-upstream-pattern": "a_policy_selects_upstreams",
    },
    "transfer/federation/test_provider.py": {"partition-homes": "only_home_partitions_get_links"},
}
CHECKS = {
    option: f"tests/{file}::test_{name}"
    for file, tests in _CHECKS_BY_FILE.items()
    for option, name in tests.items()
}


def disable(option, patch):
    """Make the broker accept, store and list an option, but miss it in every lookup."""
    keys = option, f"x-{option}"

    class Table(dict):
        def __contains__(self, key):
            return key not in keys and super().__contains__(key)

        def get(self, key, default=None):
            return default if key in keys else super().get(key, default)

    def convert(owner, parameter, method="__init__"):
        original = getattr(owner, method)
        signature = inspect.signature(original, annotation_format=Format.STRING)

        def init(*arguments, **named):
            bound = signature.bind(*arguments, **named)
            bound.arguments[parameter] = Table(bound.arguments[parameter])
            return original(*bound.args, **bound.kwargs)

        patch(owner, method, init)

    for owner in (Queue, Rules):
        convert(owner, "arguments")
    convert(Settings, "arguments", "__new__")
    convert(Policy, "definition")


def pytest_generate_tests(metafunc):
    options = [option for option, test in CHECKS.items() if test == metafunc.definition.nodeid]
    # A case with no option disabled shows that the patch itself does not fail the test.
    metafunc.parametrize("_disabled", ["nothing", *options], indirect=True, ids="<{}>".format)


@pytest.fixture(autouse=True)
def _disabled(request, monkeypatch):
    disable(request.param, monkeypatch.setattr)
