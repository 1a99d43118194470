"""Creates the shovels and upstreams that the scenarios use.

Keyword arguments override keys: `src_uri` sets `src-uri`, and the value None omits a key.
"""

from interop.links.sites import check, until


def shovel_value(local, remote, **keys):
    """Return the definition of a shovel from the local queue `in` to the remote queue `out`."""
    source = {"src_uri": local.local_uri, "src_queue": "in"}
    return _value(source | {"dest_uri": remote.uri, "dest_queue": "out"} | keys)


def push(local, remote, *, wait=True, **keys):
    """Create the shovel `s` from `shovel_value`. With `wait`, return its status once it runs."""
    check(local.put("shovel", "s", shovel_value(local, remote, **keys)))
    return local.shovel_in_state("running") if wait else None


def pull(local, remote, **keys):
    """Like `push`, but from the remote queue `in` to the local queue `out`."""
    return push(local, remote, **{"src_uri": remote.uri, "dest_uri": local.local_uri, **keys})


def federate(local, remote, pattern="^x$", apply_to="exchanges", name="up", **keys):
    """Federate the matching objects from `remote`, and return the status of a running link.

    RabbitMQ also restarts the links of other virtual hosts whose upstream has this name, and those
    miss the messages published meanwhile.
    """
    check(local.put("federation-upstream", name, _value({"uri": remote.uri, **keys})))
    check(local.policy({"federation-upstream": name}, pattern, apply_to))
    return until(lambda: local.links("running"))[0]


def refusal(response):
    """Assert that a request was rejected as invalid, and return the reason."""
    assert response.status == 400, response.document
    assert response.document["error"] == "bad_request"
    return response.document["reason"]


def _value(keys):
    keys = {"reconnect_delay": 1, **keys}
    return {key.replace("_", "-"): value for key, value in keys.items() if value is not None}
