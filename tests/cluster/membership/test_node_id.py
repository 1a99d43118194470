"""The choice of a node's id at startup."""

from amqbroker.cluster.membership.node_id import choose_node_id
from amqbroker.store.recovery.replay import Problem, Recovered
from tests.support.cluster.identity import recovered_with

OWN = "3f2a9c0e5b7d41868a1c2e4f6b8d0a13"
OTHER = "c71e04b8a2f9435d9e60b7d3158cfa24"
FILE = f"{OWN}\n".encode()


def test_the_node_id_survives_any_bit_flip_or_truncation_of_its_file():
    damaged = [FILE[:size] for size in range(len(FILE))] + [bytes(len(FILE))]
    bits = range(8 * len(FILE))
    damaged += [(int.from_bytes(FILE) ^ (1 << bit)).to_bytes(len(FILE)) for bit in bits]
    assert {choose_node_id(each, recovered_with(OWN, OTHER), "new") for each in damaged} == {OWN}


def test_the_node_id_survives_the_loss_of_the_journal():
    recovered = Recovered()
    recovered.problems.append(Problem("journal.last", 0, "data is lost"))
    assert choose_node_id(FILE, recovered, "new") == OWN


def test_a_data_directory_without_an_id_file_gets_a_new_id():
    assert choose_node_id(None, recovered_with(OWN), "new") == "new"


def test_the_id_file_wins_over_an_older_id_in_the_journal():
    assert choose_node_id(FILE, recovered_with(OTHER), "new") == OWN
