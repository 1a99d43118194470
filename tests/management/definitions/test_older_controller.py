"""An import through an upgraded node does no more than it would on an upgraded controller."""

import pytest

from amqbroker.auth.passwords import hash_password
from amqbroker.config.hashes import shown_hash
from amqbroker.management.definitions.older_controller import for_older_controller
from amqbroker.management.errors import ManagementError


@pytest.mark.parametrize(
    "document",
    [
        {"policies": [{"vhost": "prod", "name": "p"}]},
        {"vhosts": [{"name": "prod"}]},
        {"users": [{"name": "ann"}]},
    ],
)
def test_an_entry_outside_the_virtual_host_is_refused(document):
    with pytest.raises(ManagementError, match="finish the upgrade"):
        for_older_controller(document, "stage")
    assert for_older_controller(document, "") == document


def test_the_virtual_hosts_own_entries_pass():
    document = {"queues": [{"name": "q"}], "policies": [{"vhost": "stage"}], "bindings": 1}
    assert for_older_controller(document, "stage") == document


def test_an_argon2id_hash_moves_to_the_field_of_that_release():
    stored = hash_password(b"secret", bytes(16))
    document = {"users": [{"name": "ann", "password_hash": shown_hash(stored)}]}
    assert for_older_controller(document, "")["users"] == [
        {"name": "ann", "password_hash": "", "amqbroker_password_hash": stored}
    ]
