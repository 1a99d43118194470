"""The node id stored in a data directory."""

import pytest

from amqbroker.errors import DiskError
from amqbroker.server.cluster.identity import ID_FILE_NAME, node_id


def test_a_folder_keeps_its_id_until_it_is_damaged(tmp_path):
    first = node_id(tmp_path, is_damaged=False)
    assert node_id(tmp_path, is_damaged=False) == first
    second = node_id(tmp_path, is_damaged=True)
    assert second != first
    assert node_id(tmp_path, is_damaged=False) == second


@pytest.mark.parametrize("text", ["", "\n", "no id\n", "\xff"])
def test_what_is_no_id_is_replaced(tmp_path, text):
    (tmp_path / ID_FILE_NAME).write_text(text, encoding="latin-1")
    made = node_id(tmp_path, is_damaged=False)
    assert made.isalnum()
    assert node_id(tmp_path, is_damaged=False) == made


def test_an_id_that_cannot_be_kept_is_none(tmp_path):
    with pytest.raises(DiskError, match=r"node\.id"):
        node_id(tmp_path / "gone", is_damaged=False)
