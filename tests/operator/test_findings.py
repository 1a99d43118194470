"""Scripted examples of the five laws. The random operator meets each of them only by chance."""

import json
from base64 import b64decode
from contextlib import closing

import pytest

from tests.operator.operations import OK, REFUSED, control, quoted, request, run_tool
from tests.operator.world import EVERYTHING, LARGE_BYTES, VHOSTS, World

pytestmark = pytest.mark.long

PROD, STAGE = VHOSTS
LARGE = "a/b ü%2F#?"
GET = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
LONG = "ü" * 128
STREAM = {"durable": True, "arguments": {"x-queue-type": "stream"}}


@pytest.fixture(scope="module")
def running():
    with closing(World(is_cluster=False)) as world:
        yield world


@pytest.fixture
def world(running):
    running.stock()
    return running


def test_a_removed_message_is_returned_whole(world):
    _, (message,) = world.http("POST", quoted("queues", PROD, LARGE, "get"), GET)
    assert message["payload"] == "x" * LARGE_BYTES
    label, _, encoded = message["properties"]["headers"]["bytes"].partition(": ")
    assert (label, b64decode(encoded)) == ("Not UTF-8, base64 is", b"\xff\x00")
    _, printed = run_tool(world, "ctl", "get", "--ack", "-p", STAGE, LARGE)
    assert "x" * LARGE_BYTES in printed


def test_looking_is_no_delivery_attempt(world):
    before = world.snapshot()
    for queue in "quorum", "retries":
        assert run_tool(world, "ctl", "get", "--count", "9", queue)[0] == OK
        for mode in "ack_requeue_true", "reject_requeue_true":
            path = quoted("queues", PROD, queue, "get")
            assert world.http("POST", path, GET | {"ackmode": mode})[1]
    assert world.snapshot() == before


def test_a_user_that_is_written_back_keeps_its_password_and_takes_new_limits(world):
    _, user = world.http("GET", "users/argon")
    edited = {key: user[key] for key in ("password_hash", "tags")}
    assert world.http("PUT", "users/argon", edited | {"limits": {"max-connections": 3}})[0] == 204
    assert world.http("GET", "whoami", user="argon")[0] == 200
    assert world.http("GET", "users/argon")[1]["limits"] == {"max-connections": 3}


def test_a_hashed_password_admits_its_user(world):
    _, hashed = world.http("GET", "auth/hash_password/new")
    world.http("PUT", "users/new", {"password_hash": hashed["ok"], "tags": "management"})
    assert world.http("GET", "whoami", user="new")[0] == 200


def test_an_export_imports_without_a_change_and_its_bindings_can_be_deleted(world):
    before = world.snapshot()
    assert request(world, "POST", "definitions", world.http("GET", "definitions")[1])[0] == OK
    assert world.snapshot() == before
    path = quoted("bindings", PROD, "e", "match", "q", "plain")
    for each in world.http("GET", path)[1]:
        assert world.http("DELETE", f"{path}/{quoted(each['properties_key'])}")[0] == 204
    assert world.http("GET", path)[1] == []


def test_a_redacted_parameter_that_is_written_back_keeps_its_password(world):
    path = quoted("parameters", "federation-upstream", PROD, "up")
    _, seen = world.http("GET", path, user="sha")
    assert "secret" not in str(seen)
    assert world.http("PUT", path, seen, user="sha")[0] == 204
    assert "secret" in str(world.http("GET", path)[1])


def test_a_copy_of_a_virtual_host_changes_nothing_in_the_original(world):
    _, document = world.http("GET", quoted("definitions", PROD))
    for policy in document["policies"]:
        policy["definition"] = {"max-length": 1}
    before = world.snapshot()
    assert request(world, "POST", quoted("definitions", STAGE), document)[0] == OK
    assert world.snapshot().outside(STAGE) == before.outside(STAGE)
    assert world.http("GET", quoted("policies", STAGE, "cap"))[1]["definition"] == {"max-length": 1}
    (link,) = world.run("list_links", vhost=STAGE)
    assert link["state"] == "paused"


@pytest.mark.parametrize("tool", ["ctl", "rabbitmqctl"])
def test_the_vhost_option_is_obeyed_or_refused(world, tool):
    before = world.snapshot()
    assert run_tool(world, tool, "delete_user", "-p", STAGE, "sha")[0] == REFUSED
    assert run_tool(world, tool, "purge_queue", "-p", "", "plain")[0] == REFUSED
    _, text = run_tool(world, tool, "export_definitions", "-p", STAGE, "-")
    assert ("mark-of-prod" in text, "users" in json.loads(text)) == (False, False)
    assert run_tool(world, tool, "close_all_user_connections", "-p", STAGE, "guest", "x")[0] == OK
    assert [vhost for vhost, _ in world.snapshot().connections] == [PROD]
    assert world.snapshot().outside(STAGE) == before.outside(STAGE)


def test_a_refused_request_changes_nothing(world):
    before = world.snapshot()
    link = {"src-uri": "amqp://", "src-queue": LONG, "dest-uri": "amqp://", "dest-queue": "to"}
    for method, path, body in (
        ("PUT", quoted("queues", PROD, LONG), {}),
        ("PUT", quoted("exchanges", PROD, LONG), {"type": "direct"}),
        ("PUT", quoted("queues", PROD, "new"), {"arguments": {"x-dead-letter-exchange": LONG}}),
        ("POST", quoted("bindings", PROD, "e", "match", "q", "plain"), {"routing_key": LONG}),
        ("PUT", quoted("parameters", "shovel", PROD, "new"), {"value": link}),
        ("PUT", "users/new", {"password": "x", "tags": "", "limits": {"other": 1}}),
        ("PUT", "vhosts/new", {"description": "\ud800"}),
        ("PUT", quoted("vhost-limits", PROD, "max-queues"), {}),
        ("DELETE", quoted("queues", PROD, "plain") + "?if_empty=true", None),
        ("DELETE", quoted("queues", PROD, "plain") + "?if-empty=1", None),
        ("POST", quoted("queues", PROD, "plain", "get"), GET | {"truncate": -1}),
    ):
        assert world.http(method, path, body)[0] == 400, path
    assert world.snapshot() == before


def test_a_queue_name_that_is_not_utf8_is_refused(world):
    before, step = world.snapshot(), ["declare_queue", {"vhost": PROD, "name": "\udcff"}]
    for command in step, ["plan", {"steps": [step]}]:
        outcome, error = control(world, *command)
        assert (outcome, error["text"]) == (REFUSED, "the queue name '\\udcff' is not UTF-8")
    assert world.snapshot() == before


def test_the_deletion_of_a_stream_that_must_be_empty_has_a_plan(world):
    assert world.http("PUT", quoted("queues", PROD, "new"), STREAM)[0] == 201
    for name, expected in ("new", OK), ("stream", REFUSED):
        step = ["delete_queue", {"vhost": PROD, "name": name, "if_empty": True}]
        assert control(world, "plan", {"steps": [step]})[0] == expected


def test_an_unchanged_file_is_skipped_on_request(world):
    text = json.dumps({"queues": [{"vhost": PROD, "name": "new"}]}).encode()
    for expected in 200, 404:
        words = "import_definitions", "--skip-if-unchanged", "-"
        assert run_tool(world, "rabbitmqctl", *words, stdin=text)[0] == OK
        assert world.http("GET", quoted("queues", PROD, "new"))[0] == expected
        world.http("DELETE", quoted("queues", PROD, "new"))


def test_a_list_of_users_keeps_to_those_with_permissions_in_the_virtual_host(world):
    _, text = run_tool(world, "rabbitmqctl", "list_users", "-s", "-p", STAGE)
    assert [line.split()[0] for line in text.splitlines()] == ["guest", "sha"]


def test_an_import_into_a_virtual_host_skips_a_new_user_and_its_permission(world):
    document = {
        "users": [{"name": "new", "password": "x", "tags": []}],
        "permissions": [{"user": "new", "vhost": STAGE, **EVERYTHING}],
        "policies": [{"vhost": STAGE, "name": "p", "pattern": "^$", "definition": {"expires": 1}}],
        "queues": [{"vhost": PROD, "name": "new"}],
    }
    assert request(world, "POST", quoted("definitions", STAGE), document)[0] == OK
    found = [world.http("GET", quoted("queues", each, "new"))[0] for each in (PROD, STAGE)]
    assert (found, world.http("GET", "users/new")[0]) == ([404, 200], 404)


def test_an_export_that_is_older_than_a_limit_does_not_remove_it(world):
    _, document = world.http("GET", "definitions")
    world.run("set_user_limits", name="sha", limits={"max-channels": 2})
    assert request(world, "POST", "definitions", document)[0] == OK
    assert world.http("GET", "users/sha")[1]["limits"] == {"max-channels": 2}


@pytest.mark.parametrize("is_nested", [False, True])
def test_an_edited_virtual_host_can_be_written_twice(world, is_nested):
    edit = {"description": "edited", "default_queue_type": "undefined"}
    vhost = {"metadata": edit} if is_nested else world.http("GET", "vhosts/%2F")[1] | edit
    for _ in range(2):
        world.http("PUT", "vhosts/%2F", vhost)
        assert world.http("GET", "vhosts/%2F")[1]["description"] == "edited"


def test_a_refused_lease_is_no_delivery_attempt(world):
    before = world.snapshot()
    lease = {"vhost": PROD, "name": "plain", "return_after_s": 9, "user": "sha512"}
    assert control(world, "lease_messages", lease)[0] == REFUSED
    assert world.snapshot() == before
