"""`ctl` commands for shovels and federation links.

The remaining link commands are run by tests/test_links_page.py.
"""

import json

import pika

from tests.support.admin.ctl import invoke
from tests.support.polling import wait_until


def test_a_federation_link_is_listed_restarted_and_paused(linked):
    table = invoke(linked, "federation_status", "--only-down").stdout
    assert "amq.fanout" in table
    assert "ACCESS_REFUSED" in table
    [link] = json.loads(invoke(linked, "federation_status", "--json").stdout)
    assert "s3cret" not in str(link)
    assert "restarted" in invoke(linked, "restart_federation_link", link["id"]).output
    invoke(linked, "pause_link", "federation-upstream", "up")
    wait_until(lambda: "paused" in invoke(linked, "federation_status").stdout, "the link pauses")


def test_an_unknown_link_or_vhost_exits_with_69(linked):
    for command, text in (
        (("restart_shovel", "other"), "no shovel 'other' in vhost '/'"),
        (("restart_federation_link", "0"), "no federation link with the id '0'"),
        (("resume_link", "shovel", "other"), "no shovel 'other' in vhost '/'"),
        (("shovel_status", "-p", "other"), "Virtual host 'other' does not exist"),
    ):
        result = invoke(linked, *command)
        assert (result.exit_code, text in result.stderr) == (69, True), result.output


def test_a_shovels_status_counts_unrouted_messages_as_dropped(running):
    value = {"src-uri": "amqp://", "src-queue": "unrouted", "dest-uri": "amqp://"}
    value["dest-exchange"] = "amq.direct"
    with pika.BlockingConnection(pika.URLParameters(running.url)) as connection:
        channel = connection.channel()
        channel.queue_declare("unrouted", durable=True)
        channel.basic_publish("", "unrouted", b"m")
    invoke(running, "set_parameter", "shovel", "s", json.dumps(value))

    def status():
        return json.loads(invoke(running, "shovel_status", "--json").stdout)[0]

    wait_until(lambda: status().get("dropped") == 1, "the message counts as dropped")
    assert status()["forwarded"] == 0
