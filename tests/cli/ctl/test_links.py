"""`ctl` commands for links. tests/test_links_page.py runs the others."""

import json

import pytest

from tests.api.test_links import SHOVEL
from tests.cli.commands import invoke
from tests.server.process import wait_until


@pytest.fixture
def running(running):
    """A broker with the shovel `s`, and a federated exchange whose upstream refuses the login."""
    upstream = {"uri": f"amqp://nobody:s3cret@{running.host}:{running.port}"}
    for command in (
        ("set_parameter", "shovel", "s", json.dumps(SHOVEL)),
        ("set_parameter", "federation-upstream", "up", json.dumps(upstream)),
        ("set_policy", "p", "^amq.fanout$", '{"federation-upstream": "up"}'),
    ):
        assert invoke(running, *command).exit_code == 0
    wait_until(lambda: "error" in invoke(running, "federation_status").stdout, "the link fails")
    return running


def test_a_federation_link_is_listed_restarted_and_paused(running):
    table = invoke(running, "federation_status", "--only-down").stdout
    assert "amq.fanout" in table
    assert "ACCESS_REFUSED" in table
    [link] = json.loads(invoke(running, "federation_status", "--json").stdout)
    assert "s3cret" not in str(link)
    assert "restarted" in invoke(running, "restart_federation_link", link["id"]).output
    invoke(running, "pause_link", "federation-upstream", "up")
    wait_until(lambda: "paused" in invoke(running, "federation_status").stdout, "the link pauses")


def test_unknown_names_are_errors(running):
    for command, text in (
        (("restart_shovel", "other"), "no shovel 'other' in vhost '/'"),
        (("restart_federation_link", "0"), "no federation link with the id '0'"),
        (("resume_link", "shovel", "other"), "no shovel 'other' in vhost '/'"),
        (("shovel_status", "-p", "other"), "Virtual host 'other' does not exist"),
    ):
        result = invoke(running, *command)
        assert (result.exit_code, text in result.stderr) == (69, True), result.output
