"""The permissions to create and inspect shovels, and the permissions of a shovel itself."""

import pytest

from interop.links.parameters import push, refusal, shovel_value
from interop.links.sites import check


def test_a_shovel_needs_user_tags_and_access_to_its_local_vhosts(local, remote, middle):
    value = shovel_value(local, remote, dest_uri=middle.local_uri)
    manager, monitor = local.user("management"), local.user("monitoring")
    assert local.put("shovel", "s", value, manager).status == 401
    assert "may not connect" in refusal(local.put("shovel", "s", value, local.user("policymaker")))
    assert local.api("GET", f"shovels/{local.vhost}", user=manager).status == 401
    assert local.api("GET", f"shovels/{local.vhost}", user=monitor).status == 200


@pytest.mark.amqbroker_only
def test_local_ends_have_only_the_permissions_of_the_author(local, remote):
    """In RabbitMQ, a policymaker without permissions can drain any queue of the virtual host."""
    author = local.user("policymaker", {"configure": "^$", "write": "^$", "read": "^$"})
    local.queue("in")
    local.queue("out")
    local.publish("in")
    check(local.put("shovel", "s", shovel_value(local, remote, dest_uri=local.local_uri), author))
    assert "ACCESS_REFUSED" in local.shovel_in_state("terminated")["reason"]
    assert (local.count("in"), local.count("out")) == (1, 0)


@pytest.mark.amqbroker_only
def test_policymakers_cannot_read_the_passwords_of_others(local, remote):
    """RabbitMQ shows the complete URI to every policymaker."""
    push(local, remote)
    path = f"parameters/shovel/{local.vhost}/s"
    assert local.get(path)["value"]["dest-uri"] == remote.uri
    response = local.api("GET", path, user=local.user("policymaker"))
    assert response.document["value"]["dest-uri"] == remote.uri.replace(":guest@", ":***@")
