"""The placement of a replicated queue, and how it changes between versions."""

from amqbroker.queues.replication.placement import (
    RECOVERY_TERM_STEP,
    RECOVERY_VERSION_STEP,
    Placement,
    read_placement,
)

NAMES = ("replicas", "in_sync", "leader", "incarnation", "peak_in_sync", "term", "version")


def fields(placement: Placement | None) -> list[object]:
    assert placement is not None
    return [getattr(placement, name) for name in NAMES]


def test_a_placement_round_trips_through_its_table() -> None:
    placement = Placement(3, 2, "a", 7, ["a", "b"], ["a", "b", "c"], 3)
    assert fields(read_placement("a", placement.to_table())) == fields(placement)
    assert read_placement("a", None) is None


def test_only_a_leader_change_increments_the_term() -> None:
    first = Placement(3, 2, "a", 7, ["a", "b", "c"], ["a", "b", "c"])
    second = first.next_version(["a", "b"], ["a", "b", "c"])
    assert fields(second) == fields(Placement(4, 2, "a", 7, ["a", "b"], ["a", "b", "c"], 3))
    third = second.next_version(["b"], ["b", "c"], "b", 5)
    assert fields(third) == fields(Placement(5, 3, "b", 5, ["b"], ["b", "c"], 3))


def test_forced_recovery_advances_the_version_and_term_by_a_large_step() -> None:
    placement = Placement(3, 2, "a", 7, ["a"], ["a", "b"], 2)
    again = placement.after_forced_recovery(1)
    assert (again.version, again.term) == (3 + RECOVERY_VERSION_STEP, 2 + RECOVERY_TERM_STEP)
    assert fields(again)[:5] == [["a", "b"], ["a"], "a", 7, 2]
    assert (
        placement.after_forced_recovery(9).version,
        placement.after_forced_recovery(9).term,
    ) == (9 * RECOVERY_VERSION_STEP, 9 * RECOVERY_TERM_STEP)
