"""Status, commands and parameter validation of shovels."""

import time

from interop.links.parameters import push, refusal, shovel_value
from interop.links.sites import numbers, until


def test_status_has_rabbitmqs_fields_and_no_password(local, remote):
    push(local, remote)
    local.publish("in", numbers(3))
    remote.take("out", 3)
    [status] = local.shovels()
    expected = {"name": "s", "vhost": local.vhost, "type": "dynamic", "state": "running"}
    expected |= {"src_uri": local.local_uri, "src_protocol": "amqp091", "src_queue": "in"}
    expected |= {"dest_uri": remote.public_uri, "dest_protocol": "amqp091", "dest_queue": "out"}
    expected |= {"blocked_status": "running"}
    assert expected.items() <= status.items()
    assert status["node"]
    time.strptime(status["timestamp"], "%Y-%m-%d %H:%M:%S")
    assert [each["name"] for each in local.get("shovels") if each["vhost"] == local.vhost] == ["s"]
    if local.version >= (4, 2):
        until(lambda: local.shovels()[0]["forwarded"] == 3)
        assert (status["pending"], status["remaining"]) == (0, "unlimited")


def test_shovel_that_cannot_log_in_is_terminated_and_can_be_deleted(local, remote):
    push(local, remote, dest_uri=remote.uri.replace(remote.login, "nobody:s3cret"), wait=False)
    if local.version >= (4, 2):
        status = local.shovel_in_state("terminated")
        assert status["reason"]
        assert "s3cret" not in str(status)
    assert local.api("DELETE", f"shovels/vhost/{local.vhost}/s").status == 204
    until(lambda: not local.has_shovel())


def test_a_shovel_is_restarted_and_deleted_through_the_api(local, remote):
    push(local, remote)
    path = f"shovels/vhost/{local.vhost}"
    assert local.get(f"{path}/s")["name"] == "s"
    assert local.api("DELETE", f"{path}/other/restart").status == 404
    assert local.api("DELETE", f"{path}/s/restart").status == 204
    local.publish("in")
    remote.take("out")
    assert local.api("DELETE", f"{path}/s").status == 204
    until(lambda: not local.shovels() and local.inspect("in").consumer_count == 0)
    assert not local.has_shovel()


def test_a_shovel_applies_a_changed_parameter(local, remote):
    push(local, remote)
    assert local.put("shovel", "s", shovel_value(local, remote, dest_queue="other")).status == 204
    until(lambda: [each for each in local.shovels() if each.get("dest_queue") == "other"])
    local.publish("in")
    remote.take("other")
    assert remote.settles_at("out", 0)


def test_shovel_parameters_are_validated(local, remote):
    invalid = [
        ({"src_uri": None}, 'Key "src-uri" not found'),
        ({"dest_uri": None}, 'Key "dest-uri" not found'),
        ({"src_queue": None}, "Must specify 'src-exchange' or 'src-queue'"),
        ({"src_exchange": "x"}, "Cannot specify 'src-exchange' and 'src-queue'"),
        ({"dest_exchange": "x"}, "Cannot specify 'dest-exchange' and 'dest-queue'"),
        ({"ack_mode": "no-ack", "src_delete_after": 1}, "Cannot specify 'no-ack' and numerical"),
        ({"ack_mode": "maybe"}, "ack-mode should be one of"),
        ({"src_delete_after": -1}, "src-delete-after should be a number greater than or equal"),
        ({"src_prefetch_count": "9"}, "src-prefetch-count should be"),
        ({"dest_add_forward_headers": 1}, "dest-add-forward-headers should be"),
        ({"dest_publish_properties": {"colour": "red"}}, "Unrecognised terms"),
        ({"colour": "red"}, "Unrecognised terms"),
        ({"dest_uri": remote.uri.replace("amqp", "ftp")}, "not a valid URI"),
        ({"src_uri": f"{local.local_uri}-missing"}, "may not connect to vhost"),
    ]
    reasons = [
        refusal(local.put("shovel", "s", shovel_value(local, remote, **keys)))
        for keys, _ in invalid
    ]
    for reason, (_, text) in zip(reasons, invalid, strict=True):
        assert reason.startswith("Validation failed")
        assert text in reason
    assert not local.has_shovel()
