"""Event filters are validated."""

import pytest

from amqbroker.history.event_search import parse_filter
from amqbroker.management.errors import ManagementError


@pytest.mark.parametrize("where", [{"colour": "red"}, {"since_ms": "x"}, {"until_ms": 1 << 63}])
def test_a_bad_filter_is_refused(where):
    with pytest.raises(ManagementError, match="invalid event filter"):
        parse_filter(where)
