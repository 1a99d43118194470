"""The simulation detects a deliberate violation of each cluster rule."""

import pytest

from tests.sim.bad_disks import breaks as disk_breaks
from tests.sim.breaks import BREAKS, broken, find
from tests.sim.bypasses import breaks as bypass_breaks
from tests.support.cases import nightly_after
from tests.support.interpreted import needs_interpreted

# The first seed to try for each break. A code change alters what a seed does, which can lengthen
# the search by minutes. `python -m tests.sim --break NAME --first SEED` prints the new seed.
SEEDS = {
    "controller-counts-late": 80,
    "controller-adds-behind": 0,
    "controller-twice": 315,
    "leader-counts-late": 0,
    "leader-adds-behind": 0,
    "leader-twice": 386,
    "act-uncommitted": 1,
    "shrink-alone": 3,
    "ack-unsynced": 102,
    "any-leader": 13,
    "stale-stream": 0,
    "index-reuse": 0,
    "disk-by-name": 208,
    "terms-again": 0,
    "renewal-discards": 1,
    "any-answer": 0,
    "plan-outlives": 0,
    "take-gaps": 0,
    "forget-numbers": 302,
    "keep-numbers": 58,
    "unmarked": 0,
    "settle-early": 326,
    "push-out-early": 29,
    "confirm-few-copies": 10,
    "return-unmarked": 120,
    "promise-uncommitted": 0,
    "lose-a-turn": 0,
    "publish-when-cut-off": 1,
    "forget-settings": 0,
    "expire-anywhere": 310,
    "hand-over-early": 59,
    "keep-ids": 231,
    "evict-newest-ids": 1,
    "restart-id-ttls": 4,
    "lead-without-ids": 304,
    "two-of-a-key": 330,
    "state-without-delays": 9,
    "state-without-tokens": 12,
    "rate-refills": 6,
    "rate-never-wakes": 0,
    "omit-unsettled": 5,
    "drop-unroutable": 0,
    "trust-deleted-target": 0,
    "keep-empty-queue-open": 6,
    "forget-closed-queues": 6,
    "auto-delete-in-snapshot": 12,
    "forget-recent-origins": 0,
    "keep-revoked-consumers": 4,
    "fan-out-confirms-early": 9,
    "fan-out-settles-early": 1,
    "drop-successors": 2,
    "drop-before-claims": 13,
    "keep-guards-local": 2,
    "slow-delays-all": 0,
    "slow-ack-ignores-mirrors": 0,
    "slow-ack-ignores-leader": 0,
    "slow-forgets-in-flight": 0,
    "slow-mirror-stays": 0,
    "slow-needed-mirror-leaves": 0,
    "slow-ignores-definitions": 0,
    "slow-pauses-all": 0,
    "slow-ignores-silence": 0,
    "slow-never-probed": 0,
    "lag-reinstates-early": 9,
    "lag-absolute": 0,
    "lag-starves-standby": 0,
    "service-leads-anywhere": 478,
    "service-replaces-late": 11,
    "service-discards-at-stop": 138,
    "service-copies-without-room": 14,
    "drop-before-declaration": 0,
    "stream-uncommitted": 0,
    "stream-claim-without-start": 7,
    "stream-ack-removes": 0,
    "stream-jumps": 0,
    "stream-name-skips": 0,
    "stream-two-turns": 0,
    "stream-offsets-again": 3,
    "stream-keeps-doubtful": 33,
    "link-consumes-unchecked": 0,
    "link-acks-unconfirmed": 0,
    "link-requeues": 0,
    "link-not-mandatory": 0,
    "link-counts-attempts": 0,
    "link-overtakes-rejected": 1,
    "link-refuses-odd-headers": 3,
    "link-keeps-window": 4,
    "link-drops-ids": 3,
    "link-return-dropped": 12,
    "jitter-lengthens": 0,
    "jitter-undercuts": 0,
    "switch-overtakes": 1,
    "one-priority": 3,
    **dict.fromkeys(disk_breaks.BREAKS | bypass_breaks.BREAKS, 0),
}
RUNS = 1000


def test_every_break_has_a_starting_seed():
    assert set(SEEDS) == set(BREAKS)


@pytest.mark.long
@needs_interpreted
@nightly_after(1, "name", SEEDS)
def test_the_simulation_detects_each_broken_rule(name):
    seed, problem = find(name, range(SEEDS[name], SEEDS[name] + RUNS))
    assert problem, seed


@pytest.mark.long
@needs_interpreted
@pytest.mark.parametrize(
    ("name", "complaint"),
    [
        ("bypass-unrecorded", "a bypass has no entry"),
        ("bypass-counts-leaving-mirror", "a bypass would leave one disk"),
        ("bypass-leader-shrinks-early", "a debtor stays in sync"),
    ],
)
def test_a_leader_asserts_the_rules_of_the_bypass(name, complaint):
    with broken(name, keeps_assertions=True), pytest.raises(AssertionError, match=complaint):
        bypass_breaks.RUNS[name]()
