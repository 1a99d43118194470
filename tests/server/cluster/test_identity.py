"""The node id stored in a data directory."""

import pytest

from amqbroker.errors import DiskError
from amqbroker.server.cluster.identity import node_id
from amqbroker.store.directory import ID_FILE_NAME
from amqbroker.store.recovery.replay import Recovered
from tests.support.cluster.identity import recovered_with


def test_a_data_directory_keeps_its_node_id(tmp_path):
    first = node_id(tmp_path, Recovered())
    recovered = recovered_with(first)
    assert node_id(tmp_path, recovered) == first
    assert not recovered.repaired


def test_a_damaged_id_file_is_restored_and_reported(tmp_path):
    first = node_id(tmp_path, Recovered())
    (tmp_path / ID_FILE_NAME).write_text(first[:7])
    recovered = recovered_with(first)
    assert node_id(tmp_path, recovered) == first
    assert (tmp_path / ID_FILE_NAME).read_text() == f"{first}\n"
    assert [problem.file for problem in recovered.repaired] == [ID_FILE_NAME]


@pytest.mark.parametrize("text", ["", "\n", "no id\n", "\xff"])
def test_an_invalid_id_file_is_replaced_if_the_journal_has_no_id(tmp_path, text):
    (tmp_path / ID_FILE_NAME).write_text(text, encoding="latin-1")
    made = node_id(tmp_path, Recovered())
    assert made.isalnum()
    assert node_id(tmp_path, Recovered()) == made


def test_an_unwritable_id_file_raises_a_disk_error(tmp_path):
    with pytest.raises(DiskError, match=r"node\.id"):
        node_id(tmp_path / "gone", Recovered())
