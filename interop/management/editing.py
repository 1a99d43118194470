"""Opening a form and saving it changes nothing, whatever values the broker has."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Final

from interop.management.api import Api
from interop.management.browser import Page

# Values that a plain field of a form would drop, round or refuse.
POLICIES: Final[dict[str, dict[str, object]]] = {
    "policies/%2F/default-exchange": {
        "pattern": "^jobs$",
        "definition": {"dead-letter-exchange": "", "dead-letter-routing-key": "jobs\ndead"},
    },
    "policies/%2F/nodes": {
        "pattern": "^never\n$",
        "priority": -3,
        "definition": {"ha-mode": "nodes", "ha-params": ["a", "b"], "max-length": 2**62 + 1},
    },
    "policies/%2F/streams": {
        "pattern": "",
        "apply-to": "streams",
        "definition": {"dead-letter-routing-key": "", "alternate-exchange": "5"},
    },
    "operator-policies/%2F/limits": {
        "pattern": "^never$",
        "definition": {"max-length": 0, "ha-mode": "nodes", "ha-params": ["a"]},
    },
}
ARGUMENTS: Final = {
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "dead",
    "x-deduplication-header": ["id", "retries"],
    "x-single-active-consumer": False,
    "x-max-length-bytes": 2**62 + 1,
    "x-of-the-application": {"owner": "", "share": 1.0},
}


def stored(api: Api, path: str) -> str:
    """A document as text, in which 2.0 differs from 2."""
    return json.dumps(api.ask("GET", path).document, sort_keys=True)


def put(api: Api, path: str, document: object) -> None:
    """Make it."""
    answer = api.ask("PUT", path, document)
    assert answer.status in (201, 204), (path, answer.document)


def saved_policies(page: Page, api: Api) -> None:
    """A policy is the same after it was saved."""
    for path, policy in POLICIES.items():
        put(api, path, policy)
        before, name = stored(api, path), path.rpartition("/")[2]
        page.show(path)
        page.see(name, "h1")
        page.press("Set the operator policy" if path.startswith("operator") else "Set the policy")
        page.see(f"policy {name} is set.")
        page.see("Policies", "h1")
        assert stored(api, path) == before, (before, stored(api, path))
        api.ask("DELETE", path)


def saved_arguments(page: Page, api: Api) -> None:
    """Arguments stay as they are, also beside one that is changed."""
    put(api, "queues/%2F/edited", {"durable": True, "arguments": ARGUMENTS})
    path = "queues/%2F/edited?columns=arguments"
    before = stored(api, path)
    page.show("queues/%2F/edited")
    page.press("Change the arguments")
    page.press("Change")
    page.see("The arguments are as they were.")
    assert stored(api, path) == before
    page.fill(**{"x-message-ttl": "5000"})
    page.press("Change")
    page.see("The arguments are changed.")
    wanted = {"arguments": {**ARGUMENTS, "x-message-ttl": 5000}}
    assert stored(api, path) == json.dumps(wanted, sort_keys=True)


def saved_user(page: Page, api: Api) -> None:
    """A user keeps password, tags and permissions."""
    put(api, "users/narrow", {"password": "secret", "tags": ["management", "east,west"]})
    put(api, "permissions/%2F/narrow", {"configure": "", "write": "^own$", "read": "^own\\."})
    paths = ("users/narrow", "users/narrow/permissions")
    before = [stored(api, path) for path in paths]
    page.show("users/narrow")
    page.see("narrow", "h1")
    page.press("Set")
    page.see("The permission is set.")
    page.press("Change")
    page.see("The user is changed.")
    assert [stored(api, path) for path in paths] == before


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    saved_policies,
    saved_arguments,
    saved_user,
)
