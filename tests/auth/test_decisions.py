"""The cache of an authorization service's decisions."""

import pytest

from amqbroker.auth.decisions import DECISIONS_MAX, DecisionCache, Query


class Bench:
    def __init__(self, cache_s=60.0, secret=b"secret"):
        self.now = 0.0
        self.sent = []
        self.cache = DecisionCache(
            cache_s, secret, lambda: self.now, lambda query, _: self.sent.append(query.fields)
        )

    def request(self, name="q"):
        query = Query("resource", {"name": name})
        return self.cache.request(self.cache.key_of(query), query)


def test_with_caching_off_logins_are_rechecked_and_permissions_expire_quickly():
    bench = Bench(cache_s=0.0)
    login = Query("user", {"username": "ann"})
    key = bench.cache.key_of(login)
    bench.cache.allow(bench.cache.request(key, login))
    bench.cache.allow(bench.request())
    assert bench.cache.request(key, login).is_pending
    assert bench.request().is_allowed
    bench.now = 1.0
    assert bench.request().is_pending


def test_identical_queries_share_one_request():
    bench = Bench()
    assert bench.request() is bench.request()
    assert bench.request("other") is not bench.request()
    assert bench.sent == [{"name": "q"}, {"name": "other"}]
    assert not bench.request().is_allowed


@pytest.mark.parametrize(
    ("cache_s", "outcome", "seconds"), [(60.0, "allow", 60), (60.0, "deny", 5), (2.0, "deny", 2)]
)
def test_a_cached_decision_expires(cache_s, outcome, seconds):
    bench = Bench(cache_s)
    decision = bench.request()
    getattr(bench.cache, outcome)(decision)
    bench.now = seconds - 0.01
    assert bench.request() is decision
    bench.now = float(seconds)
    assert bench.request().is_pending


def test_a_failed_request_allows_nothing_and_is_not_cached():
    bench = Bench()
    decision = bench.request()
    bench.cache.fail(decision)
    assert (decision.is_pending, decision.is_allowed) == (False, False)
    assert bench.request().is_pending


def test_a_full_cache_evicts_the_oldest_decision():
    bench = Bench()
    cache, query = bench.cache, Query("resource", {})
    for number in range(DECISIONS_MAX + 1):
        cache.allow(cache.request(b"%d" % number, query))
    assert cache.cached(b"0") is None
    assert cache.cached(b"1") is not None


def test_keys_depend_on_the_secret_and_on_field_boundaries():
    one, other = Bench().cache, Bench(secret=b"other").cache
    query = Query("user", {"username": "ab", "password": "c"})
    assert one.key_of(query) != other.key_of(query)
    assert one.key_of(query) != one.key_of(Query("user", {"username": "a", "password": "bc"}))
