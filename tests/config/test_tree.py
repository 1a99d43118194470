"""Merging of settings trees from several sources."""

from amqbroker.config.tree import Leaf, Sequence, Table, from_options, merge_trees


def test_tables_merge_key_by_key_and_the_later_one_wins() -> None:
    under = from_options({"log": {"level": "info", "format": "text"}, "list": [1, 2]}, "under")
    over = from_options({"log": {"level": "debug"}, "list": [3]}, "over")
    table = merge_trees(under, over)
    assert isinstance(table, Table)
    log, numbers = table.items["log"], table.items["list"]
    assert isinstance(log, Table)
    assert isinstance(numbers, Sequence)
    assert log.key_locations == {"level": "over", "format": "under"}
    assert [item.value for item in numbers.items if isinstance(item, Leaf)] == [3]
