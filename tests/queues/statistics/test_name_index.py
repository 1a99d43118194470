"""A set of names that is sorted on demand."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.queues.statistics.name_index import SortedNames, merged


@given(st.lists(st.one_of(st.text("abc", max_size=2), st.integers(1, 3))))
def test_the_names_are_sorted_after_any_additions_removals_and_partial_sorts(steps):
    names, expected = SortedNames(), set()
    for step in steps:
        if isinstance(step, int):
            before = len(names.names)
            names.sort_some(step)
            assert len(names.names) <= before + step
        else:
            (names.remove if step in expected else names.add)(step)
            expected ^= {step}
    names.remove("absent")
    while names.sort_some(2):
        pass
    assert names.names == sorted(expected)


@given(st.lists(st.text("abc", max_size=3)), st.lists(st.text("abc", max_size=3)))
def test_a_merge_is_sorted(many, few):
    assert merged(sorted(many), sorted(few)) == sorted(many + few)
