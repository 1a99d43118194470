"""Permission checks of the HTTP back end's users."""

import pytest

from amqbroker.auth.decisions import AuthorizationPending, DecisionCache
from amqbroker.auth.http_grants import HttpGrants


def make_cache(sent):
    return DecisionCache(60.0, b"secret", lambda: 0.0, lambda _, decision: sent.append(decision))


def test_without_a_topic_url_every_routing_key_is_allowed():
    grants = HttpGrants(make_cache([]), "ann", (), "", False)
    assert grants.has_topic_permission("write", "x", "key", "/")


@pytest.mark.parametrize(
    "other", [("bob", (), "192.0.2.1"), ("ann", ("tag",), "192.0.2.1"), ("ann", (), "192.0.2.2")]
)
def test_a_decision_applies_only_to_the_same_name_tags_and_address(other):
    sent = []
    cache = make_cache(sent)
    with pytest.raises(AuthorizationPending):
        HttpGrants(cache, "ann", (), "192.0.2.1", True).may_access_vhost("/")
    cache.allow(sent[0])
    assert HttpGrants(cache, "ann", (), "192.0.2.1", True).may_access_vhost("/")
    with pytest.raises(AuthorizationPending):
        HttpGrants(cache, *other, True).may_access_vhost("/")
