"""Upstreams, and the policies that select them."""

import time

from interop.links.parameters import federate, refusal
from interop.links.sites import QUIET_S, check, until


def test_link_that_cannot_log_in_is_down(local, remote):
    local.exchange()
    local.put(
        "federation-upstream", "up", {"uri": remote.uri.replace(remote.login, "nobody:s3cret")}
    )
    local.policy({"federation-upstream": "up"})
    [link] = until(lambda: local.get(f"federation-links/{local.vhost}/state/down"))
    assert link["status"] == "error"
    assert "ACCESS_REFUSED" in link["error"]
    assert "s3cret" not in str(link)


def test_policy_names_a_set_a_pattern_or_all_upstreams(local, remote):
    local.exchange()
    for name in ("east", "west"):
        local.put("federation-upstream", name, {"uri": remote.uri, "exchange": name})
    local.put("federation-upstream-set", "some", [{"upstream": "east", "exchange": "other"}])
    for definition, expected in (
        ({"federation-upstream-set": "all"}, {"east": "east", "west": "west"}),
        ({"federation-upstream-set": "some"}, {"east": "other"}),
        ({"federation-upstream-pattern": "^w"}, {"west": "west"}),
        ({"federation-upstream": "missing"}, {}),
    ):
        check(local.policy(definition))
        until(
            lambda expected=expected: (
                expected
                == {each["upstream"]: each["upstream_exchange"] for each in local.links("running")}
            )
        )


def test_default_internal_and_link_objects_are_not_federated(local, remote):
    local.exchange()
    local.exchange("x-inner", internal=True)
    local.queue("x-buffer", {"x-internal-purpose": "federation"})
    federate(local, remote, "^(x.*|)$", "all")
    time.sleep(QUIET_S)
    assert [(each["type"], each.get("exchange")) for each in local.links()] == [("exchange", "x")]


def test_upstreams_and_their_policies_are_validated(local, remote):
    upstream, both = "federation-upstream", {"federation-upstream-set": "all"}
    responses = {
        'Key "uri" not found': local.put(upstream, "up", {"max-hops": 1}),
        "not a valid URI": local.put(upstream, "up", {"uri": "nonsense"}),
        "max-hops should be": local.put(upstream, "up", {"uri": remote.uri, "max-hops": "2"}),
        "queue-type should be one": local.put(
            upstream, "up", {"uri": remote.uri, "queue-type": "x"}
        ),
        "Unrecognised terms": local.put(upstream, "up", {"uri": remote.uri, "colour": "red"}),
        'Key "upstream" not found': local.put(f"{upstream}-set", "some", [{"exchange": "x"}]),
        "cannot specify federation-upstream": local.policy({upstream: "up", **both}),
        "not a valid federation upstream name": local.policy({upstream: 1}),
        "could not compile pattern": local.policy({f"{upstream}-pattern": "("}),
    }
    reasons = {text: refusal(each) for text, each in responses.items()}
    assert [text for text, reason in reasons.items() if text not in reason] == []


def test_uri_without_a_path_means_the_same_virtual_host(local, remote):
    local.queue("q")
    local.queue("other")
    federate(local, remote, "^q$", "queues", uri="amqp://", queue="other")
    local.publish("other")
    assert len(local.consume("q", 1)) == 1
