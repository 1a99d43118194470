"""One bad disk loses no confirmed message or definition, and the cluster heals by itself."""

import pytest

from tests.sim.bad_disks import breaks, runs, scripted
from tests.support.cases import nightly_after

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", [1, 2, 3])
@nightly_after(1, "kind", runs.KINDS)
def test_one_bad_disk_loses_no_confirmed_data(kind, seed):
    assert runs.play(kind, seed) > 0


@nightly_after(
    3,
    "play",
    [*dict.fromkeys(breaks.RUNS.values()), scripted.a_replica_with_a_damaged_journal_does_not_lead],
)
def test_scripted_disk_faults_lose_no_confirmed_data(play):
    play()


@pytest.mark.nightly
def test_a_seed_always_produces_the_same_run():
    logs = [], []
    for log in logs:
        runs.Run("good-disks", 0, lambda *line, log=log: log.append(line)).play()
    assert logs[0] == logs[1] != []
