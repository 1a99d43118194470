"""The effect of a file's edits on virtual hosts, limits and topic permissions."""

import pytest

from amqbroker.config import load
from amqbroker.core.definitions.apply_config import configured_definitions
from amqbroker.core.definitions.encoding import FILE_EDITS_PARAMETER
from amqbroker.management import parameters
from amqbroker.management.access import file_edits, users, vhosts
from amqbroker.management.errors import ManagementError

ANN = "users: [{name: ann, password: p, %s}]\n"
SHOP = "vhosts: [{name: shop}]\n"


def fields(node, text):
    return file_edits.flatten(configured_definitions(node.node.broker, load(text)))


def edit(node, old, new, *, is_late=False):
    edits = file_edits.edits_between(fields(node, old), fields(node, new))
    positions = {} if is_late else file_edits.advance(node.node.broker, fields(node, old), {})
    return file_edits.apply_edits(node.node.broker, edits, positions)


def test_every_field_can_be_set_and_cleared(node):
    plain = SHOP + ANN % ""
    full = "vhosts: [{name: shop, max_queues: 5, max_publish_rate: 9, description: d}]\n" + ANN % (
        "max_channels: 3, max_publish_byte_rate: 99, permissions: {shop: {read: a}}, "
        "topic_permissions: {shop: {events: {write: b}}}"
    )
    assert edit(node, "", full) == (["created virtual host 'shop'", "created user 'ann'"], [])
    for old, new in ((full, plain), (plain, full)):
        assert len(file_edits.differences(node.node.broker, fields(node, new))) == 2
        assert len(edit(node, old, new)[0]) == 2
        assert file_edits.differences(node.node.broker, fields(node, new)) == []
    assert edit(node, full, "") == (["deleted user 'ann'", "deleted virtual host 'shop'"], [])


def test_an_edit_that_reaches_a_second_node_does_not_undo_a_command(node):
    edit(node, "", ANN % "")
    users.delete_user(node.node.broker, "ann")
    assert edit(node, "", ANN % "") == ([], [])
    assert edit(node, ANN % "", ANN % "tags: [administrator]") == ([], [])
    assert node.node.broker.users.get("ann") is None


def test_a_virtual_host_that_is_in_use_is_kept(node):
    assert "users have permissions" in edit(node, "vhosts: [{name: /}]", "")[1][0]
    node.connect().open_channel().declare_queue("orders")
    assert "may hold messages" in edit(node, "vhosts: [{name: /}]", "")[1][0]
    assert "orders" in node.node.broker.vhosts["/"].queues


def test_no_permission_is_granted_in_a_deleted_virtual_host(node):
    edit(node, "", SHOP + ANN % "")
    vhosts.delete_vhost(node.node.broker, "shop")
    assert edit(node, SHOP + ANN % "", SHOP + ANN % "permissions: {shop: {}}") == ([], [])


def test_the_record_of_edits_is_hidden_from_users(node):
    edit(node, "", SHOP)
    assert parameters.list_global_parameters(node.node.broker) == []
    with pytest.raises(ManagementError, match="reserved"):
        parameters.set_global_parameter(node.node.broker, FILE_EDITS_PARAMETER, 1)
    with pytest.raises(ManagementError, match="does not exist"):
        parameters.clear_global_parameter(node.node.broker, FILE_EDITS_PARAMETER)


def test_a_user_from_another_nodes_file_is_a_difference(node):
    edit(node, "", ANN % "")
    (line,) = file_edits.differences(node.node.broker, {})
    assert "'ann' is not in the file, but keeps access" in line


def test_a_node_that_lags_two_edits_behind_restores_nothing(node):
    edit(node, "", ANN % "")
    edit(node, ANN % "", "")
    assert edit(node, "", ANN % "", is_late=True) == ([], [])
    assert edit(node, "", ANN % "") == (["created user 'ann'"], [])
