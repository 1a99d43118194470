"""The permissions that scopes grant."""

from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.auth.scopes import ScopeGrants, Wildcard, tags_in


@given(st.text("ab*", max_size=6), st.text("ab", max_size=6))
def test_a_star_matches_any_text(pattern, text):
    assert Wildcard(pattern, "").matches(text) == fnmatchcase(text, pattern)


@pytest.mark.parametrize(
    ("scope", "vhost", "name", "is_allowed"),
    [
        ("read:*/*", "/", "q", True),
        ("write:*/*", "/", "q", False),
        ("read:%2F/q*", "/", "q.1", True),
        ("read:%2F/q*", "other", "q.1", False),
        ("read:*/q", "/", "q.1", False),
        ("read:*/q.", "/", "qx", False),
        ("read:*/%2A", "/", "q", False),
        ("read:*/%2A", "/", "*", True),
        ("read:*/q/key", "/", "q", True),
        ("read:*/{vhost}.*", "a", "a.q", True),
        ("read:*/{vhost}.*", "*", "a.q", False),
        ("read:*/{vhost}", "%61", "a", False),
    ],
)
def test_a_scope_grants_only_matching_resources(scope, vhost, name, is_allowed):
    assert ScopeGrants([scope]).has_permission("read", "queue", name, vhost) is is_allowed


@pytest.mark.parametrize(
    ("scope", "is_allowed"),
    [("write:*/*", False), ("write:*/x/a.*", True), ("write:*/y/*", False), ("read:*/*/*", False)],
)
def test_a_topic_permission_needs_a_routing_key_in_the_scope(scope, is_allowed):
    assert ScopeGrants([scope]).has_topic_permission("write", "x", "a.b", "/") is is_allowed


def test_any_scope_for_a_vhost_grants_access_to_it():
    grants = ScopeGrants(["configure:a/nothing", "tag:administrator"])
    assert grants.may_access_vhost("a")
    assert not grants.may_access_vhost("b")


def test_malformed_scopes_grant_nothing():
    scopes = ["", "read", "read:*", "read:*/*/*/*", "all:*/*", "READ:*/*", "tag:monitoring"]
    assert not ScopeGrants(scopes).may_access_vhost("/")
    assert tags_in(scopes) == ("monitoring",)
