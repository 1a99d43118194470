"""A link has only the permissions of the user who defined it."""

import json

import pytest
from msgspec.structs import replace

from amqbroker.config.model import Links
from amqbroker.core.definitions.parameters import Parameter
from amqbroker.management.access import users
from amqbroker.management.definitions.export import export_items
from amqbroker.management.definitions.importer import DefinitionsImport
from amqbroker.management.errors import ManagementError
from amqbroker.management.parameters import (
    clear_parameter,
    import_parameter,
    list_parameters,
    parameter_as_seen_by,
    set_paused,
)
from tests.support.links.sites import LOCAL, shovel_value

# The user `alice` may use only the names that start with `mine-`.
WITHIN_HERE = {"dest_uri": LOCAL, "src_queue": "mine-in", "dest_queue": None}


@pytest.fixture
def broker(sites):
    return sites.sites["here"].node.broker


def test_local_ends_have_the_permissions_of_the_author(sites):
    sites.here.declare_queue("in")
    sites.here.fill("in", b"m")
    sites.push("alice", dest_uri=LOCAL, dest_queue="mine-out")
    assert "access to queue 'in' in vhost '/' refused for user 'alice'" in sites.status.reason
    assert sites.here.get_bodies("in") == [b"m"]


def test_dest_keep_address_needs_the_write_permission(sites):
    sites.push("alice", **WITHIN_HERE | {"dest_queue": "mine-out", "dest_keep_address": True})
    sites.send(sites.here, [b"m"], "mine-in")
    assert "write access to exchange 'amq.default'" in sites.status.reason


def test_a_link_stops_when_its_author_is_deleted(sites, broker):
    sites.push("alice", **WITHIN_HERE)
    users.delete_user(broker, "alice")
    sites.advance(1.1)
    assert 'the link runs as user "alice", who does not exist' in sites.status.reason


def test_an_import_of_the_same_value_keeps_the_author(sites, broker):
    sites.push("alice", **WITHIN_HERE)
    import_parameter(broker, "/", "shovel", "s", shovel_value(**WITHIN_HERE))
    assert sites.status.spec.author == "alice"


def test_exported_definitions_keep_the_author(sites, broker):
    sites.here.declare_queue("in")
    sites.push("alice", dest_uri=LOCAL, dest_queue="mine-out")
    exported = [item for section, item in export_items(broker) if section == "parameters"]
    clear_parameter(broker, "/", "shovel", "s")
    sites.advance(1.1)
    restore = DefinitionsImport(broker, {"parameters": exported})
    list(restore.check())
    list(restore.apply())
    sites.advance(1.1)
    assert restore.notes == []
    assert "access to queue 'in' in vhost '/' refused for user 'alice'" in sites.status.reason


@pytest.mark.parametrize(
    ("author", "login", "state"),
    [
        ("alice", "impersonator:impersonator-pw", "running"),
        ("alice", "impersonator:wrong", "terminated"),
        ("alice", "impersonator", "terminated"),
        ("alice", "guest:guest", "terminated"),
        ("", "guest:guest", "running"),
        ("", "impersonator", "running"),
    ],
)
def test_a_local_uri_with_a_user_logs_in(sites, author, login, state):
    uri = f"amqp://{login}@"
    sites.push(author, src_uri=uri, dest_uri=uri)
    assert sites.status.state == state


@pytest.mark.parametrize(
    ("allowed", "uri", "refusal"),
    [
        ((), "amqp://far", "not in links.allowed"),
        (("10.0.0.0/8:5672",), "amqp://127.0.0.1", "not in links.allowed"),
        (("10.0.0.0/8:5672",), "amqp://10.0.0.1:22", "not in links.allowed"),
        (("::/0",), "amqp://[::ffff:127.0.0.1]", "not in links.allowed"),
        (("10.0.0.0/8",), "amqps://10.0.0.1?cacertfile=ca.pem", "may name files"),
        (("10.0.0.0/8",), "amqp://10.0.0.1?password_file=secret", "may name files"),
        (("10.0.0.0/8",), "amqp://ann:***@10.0.0.1", "enter the real password"),
        ((), "amqp:///other", 'user "alice" may not connect to vhost "other"'),
    ],
)
def test_a_policymaker_cannot_use_forbidden_addresses_files_or_vhosts(
    sites, broker, allowed, uri, refusal
):
    broker.config = replace(broker.config, links=Links(allowed))
    with pytest.raises(ManagementError, match=refusal):
        sites.push("alice", dest_uri=uri)


def test_only_administrators_and_the_author_read_passwords(sites, broker):
    sites.push("alice", **WITHIN_HERE | {"dest_uri": "amqp://ann:s3cret@"})
    [row] = list_parameters(broker, "/")
    readers = [
        name
        for name, user in broker.users.users.items()
        if "s3cret" in str(parameter_as_seen_by(broker, user, row))
    ]
    assert readers == ["guest", "alice"]
    assert "ACCESS_REFUSED" in sites.status.reason
    assert "s3cret" not in f"{sites.status} {sites.log()}"


def test_resuming_a_legacy_parameter_does_not_reveal_its_password(broker):
    value = shovel_value(**WITHIN_HERE | {"src_uri": "amqp://guest:s3cret@"})
    broker.vhosts["/"].parameters["shovel", "s"] = Parameter(json.dumps(value), is_legacy=True)
    with pytest.raises(ManagementError, match="only an administrator may resume it"):
        set_paused(broker, "/", "shovel", "s", False, "alice")
    set_paused(broker, "/", "shovel", "s", False)
