"""Runs inside Schemathesis, which has an environment of its own."""

from zlib import crc32

import schemathesis

# The name of an object of each kind. __main__.py creates them.
EXISTING = "thing"
OTHER_PARAMETERS = {"component": "federation-upstream", "kind": "q"}


@schemathesis.hook
def before_call(_context, case, _arguments):
    """Aim most requests at objects that exist, and let none wait."""
    for name, value in (case.path_parameters or {}).items():
        if crc32(ascii((name, value, case.body)).encode()) % 5:
            case.path_parameters[name] = OTHER_PARAMETERS.get(name, EXISTING)
    if isinstance(case.body, dict) and type(case.body.get("wait_s")) in (int, float):
        case.body["wait_s"] = min(case.body["wait_s"], 0)


@schemathesis.check
def no_internal_error(_context, response, _case):
    """Unlike the built-in check, accept the 503 of a failed health check."""
    assert response.status_code != 500
