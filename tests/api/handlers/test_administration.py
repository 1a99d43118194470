"""The endpoints for virtual hosts, users, permissions, policies, parameters and limits."""

import pytest


def test_the_creator_of_a_virtual_host_gets_permissions_on_it(api):
    assert api.put("vhosts/new", {"description": "d", "tags": "a,b"}) == 201
    assert api.put("vhosts/new", {"tracing": True}) == 204
    found = api.get("vhosts/new")
    assert (found["description"], found["tags"], found["tracing"]) == ("d", ["a", "b"], True)
    assert api.get("permissions/new/guest")["read"] == ".*"
    assert api.put("queues/new/q", {}) == 201
    assert api.put("vhost-limits/new/max-queues", {"value": 1}) == 204
    assert api.get("vhost-limits/new") == [{"vhost": "new", "value": {"max-queues": 1}}]
    assert api.ask("PUT", "queues/new/r", {})[0] == 400
    assert api.ask("DELETE", "vhost-limits/new/max-queues") == (204, None)
    assert api.ask("DELETE", "vhosts/new") == (204, None)
    assert api.ask("GET", "vhosts/new")[0] == 404


def test_users_are_created_updated_and_deleted(api):
    assert api.ask("PUT", "users/bob", {})[1]["reason"] == "tags_not_present"
    assert api.put("users/bob", {"password": "bob", "tags": "monitoring, other"}) == 201
    assert api.as_user("bob").get("whoami") == {"name": "bob", "tags": ["monitoring", "other"]}
    assert "bob" in [each["name"] for each in api.get("users/without-permissions")]
    assert api.put("permissions/%2F/bob", {"configure": "", "write": "", "read": ""}) == 201
    assert api.put("users/bob", {"password_hash": "", "tags": ""}) == 204
    assert api.as_user("bob").ask("GET", "whoami")[0] == 401
    assert api.put("user-limits/bob/max-connections", {"value": 3}) == 204
    assert api.get("user-limits/bob") == [{"user": "bob", "value": {"max-connections": 3}}]
    assert api.ask("POST", "users/bulk-delete", {"users": ["bob"]}) == (204, None)
    assert api.ask("GET", "users/bob")[0] == 404


def test_policies_and_parameters_are_validated_and_stored(api):
    policy = {"pattern": "^q", "definition": {"max-length": 5}, "apply-to": "queues", "priority": 2}
    assert api.put("policies/%2F/p", policy) == 201
    assert api.put("policies/%2F/p", policy) == 204
    assert api.get("policies/%2F/p") == {"vhost": "/", "name": "p", **policy}
    assert api.ask("PUT", "policies/%2F/p", {"pattern": "(", "definition": {}})[0] == 400
    assert api.ask("DELETE", "policies/%2F/p") == (204, None)
    place = "parameters/federation/%2F/s"
    assert api.put(place, {"value": {"a": 1}}) == 201
    assert api.get(place)["value"] == {"a": 1}
    assert api.ask("PUT", "parameters/nonsense/%2F/s", {"value": 1})[0] == 400
    assert api.put("global-parameters/g", {"value": [1]}) == 201
    assert api.get("global-parameters/g") == {"name": "g", "value": [1]}


def test_exported_definitions_can_be_imported(api):
    api.put("vhosts/moved", {})
    api.put("queues/moved/q", {"durable": True})
    whole, part = api.get("definitions"), api.get("definitions/moved")
    assert {"q"} == {queue["name"] for queue in part["queues"]}
    api.ask("DELETE", "vhosts/moved")
    assert api.ask("POST", "definitions", whole) == (204, None)
    assert api.get("queues/moved/q")["durable"]
    status, refusal = api.ask("POST", "definitions", {"queues": [{"name": 5}]})
    assert status == 400
    assert "queues[0].name" in refusal["reason"]


def test_the_topic_permission_of_one_exchange_can_be_deleted(api):
    for exchange in ("amq.topic", "amq.direct"):
        asked = {"exchange": exchange, "write": ".*", "read": ".*"}
        api.put("topic-permissions/%2F/guest", asked)
    assert api.ask("DELETE", "topic-permissions/%2F/guest/amq.topic") == (204, None)
    (left,) = api.get("topic-permissions/%2F/guest")
    assert left["exchange"] == "amq.direct"
    api.ask("DELETE", "topic-permissions/%2F/guest")


@pytest.mark.parametrize("kind", ["permissions", "topic-permissions"])
def test_a_missing_permission_is_not_found(api, kind):
    api.put("users/new", {"password": "secret", "tags": ""})
    assert [api.ask(method, f"{kind}/%2F/new")[0] for method in ("GET", "DELETE")] == [404, 404]
    assert api.get(f"users/new/{kind}") == []
    api.ask("DELETE", "users/new")


def test_a_protected_virtual_host_cannot_be_deleted(api):
    api.put("vhosts/kept", {})
    assert api.ask("POST", "vhosts/kept/deletion/protection") == (204, None)
    api.put("vhosts/kept", {"description": "changed"})
    assert api.get("vhosts/kept")["protected_from_deletion"] is True
    assert api.ask("DELETE", "vhosts/kept")[0] == 412
    assert api.ask("DELETE", "vhosts/kept/deletion/protection") == (204, None)
    assert api.ask("DELETE", "vhosts/kept") == (204, None)


def test_a_posted_password_is_hashed(api):
    status, hashed = api.ask("POST", "auth/hash_password", {"password": "eve"})
    assert status == 200
    assert api.put("users/eve", {"password_hash": hashed["ok"], "tags": "management"}) == 201
    assert api.as_user("eve").get("whoami")["name"] == "eve"
    assert api.as_user("eve").ask("POST", "auth/hash_password", {"password": "x"})[0] == 401
    assert api.ask("POST", "auth/hash_password", {})[0] == 400


def test_a_user_says_whether_it_has_a_password(api):
    assert api.put("users/joe", {"password_hash": "", "tags": ""}) == 201
    assert [api.get(f"users/{name}")["has_password"] for name in ("guest", "joe")] == [True, False]
