"""Field selection with the `columns` query parameter."""

import pytest

from amqbroker.api.http import Request
from amqbroker.api.listings.columns import select_columns
from amqbroker.auth.users import User

ITEM = {
    "name": "a",
    "inner": {"rate": 1.5, "more": None},
    "types": [{"name": "x", "enabled": True}, {"enabled": False}],
}


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        ("", ITEM),
        ("name,nothing,name.deeper", {"name": "a"}),
        ("inner.more", {"inner": {"more": None}}),
        ("inner,inner.rate", {"inner": ITEM["inner"]}),
        ("inner.rate,inner", {"inner": ITEM["inner"]}),
        ("inner.lacks", {}),
        ("types.name", {"types": [{"name": "x"}, {}]}),
    ],
)
def test_columns_select_top_level_and_nested_fields(columns, expected):
    request = Request("GET", User("ann", None, (), {}), {}, {"columns": columns})
    assert select_columns(ITEM, request) == expected
