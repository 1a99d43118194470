"""Forms change only what the user edits, and keep the changes of others."""

import json
from collections.abc import Callable
from typing import Final

from selenium.webdriver.common.keys import Keys

from interop.management.api import Api
from interop.management.browser import Page

# Values that a plain form field would drop, round or refuse.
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
    """Return a resource as JSON text, in which 2.0 differs from 2."""
    return json.dumps(api.ask("GET", path).document, sort_keys=True)


def saved_policies(page: Page, api: Api) -> None:
    """Saving a policy without edits leaves it unchanged."""
    for path, policy in POLICIES.items():
        api.put(path, policy)
        before, name = stored(api, path), path.rpartition("/")[2]
        page.show(path)
        page.see(name, "h1")
        page.save("Nothing changes")
        page.see(f"{name} saved.")
        page.see("Policies", "h1")
        assert stored(api, path) == before, (before, stored(api, path))
        api.ask("DELETE", path)


def saved_arguments(page: Page, api: Api) -> None:
    """Arguments that were not edited keep their values, even when another one is added."""
    api.put("queues/%2F/edited", {"durable": True, "arguments": ARGUMENTS})
    path = "queues/%2F/edited?columns=arguments"
    before = stored(api, path)
    page.show("queues/%2F/edited?tab=settings")
    page.press("Edit arguments")
    page.confirm("x-of-the-application", "Save")
    page.see("No changes to save.")
    assert stored(api, path) == before
    page.press("Edit arguments")
    page.add_option("x-message-ttl", "5000")
    page.save("The TTL applies only to new messages.")
    page.see("Arguments saved.")
    wanted = {"arguments": {**ARGUMENTS, "x-message-ttl": 5000}}
    assert stored(api, path) == json.dumps(wanted, sort_keys=True)


def saved_user(page: Page, api: Api) -> None:
    """Saving a user without edits keeps the password, tags and permissions."""
    api.put("users/narrow", {"password": "secret", "tags": ["management", "east,west"]})
    api.put("permissions/%2F/narrow", {"configure": "", "write": "^own$", "read": "^own\\."})
    paths = ("users/narrow", "users/narrow/permissions")
    before = [stored(api, path) for path in paths]
    page.show("users/narrow")
    page.see("narrow", "h1")
    page.press("Edit")
    page.confirm("Write regex", "Save")
    page.see("Permissions saved.")
    page.press("Edit user")
    page.confirm("New password", "Save")
    page.see("User saved.")
    assert [stored(api, path) for path in paths] == before


def options_editor(page: Page, api: Api) -> None:
    """The editor shows only the options that are set, and offers those that the API describes."""
    api.put("queues/%2F/options", {"arguments": {"x-expires": 900_000, "x-max-priority": 3}})
    page.show("queues/%2F/options?tab=settings")
    page.press("Edit arguments")
    assert not page.field("x-max-priority").is_enabled()
    assert page.evaluate("document.querySelectorAll('.option').length") == 2
    offered = page.evaluate("[...document.querySelectorAll('optgroup option')].map((o) => o.value)")
    assert set(offered) == {
        option["argument"]
        for option in api.ask("GET", "queue-options").document
        if option["argument"] and option["changeable"] and option["effect"] != "none"
        if "classic" in option["queue_types"]
    }
    page.press("Remove x-expires")
    page.add_option("x-dead-letter-exchange", "")
    page.add_option("x-deduplication-header", '["a", "b"]')
    # Browsing the menu with the keyboard adds a row only on Enter.
    page.field("Add option").send_keys(Keys.DOWN, Keys.DOWN)
    assert page.evaluate("document.querySelectorAll('.option').length") == 3
    key = page.field("Add option").get_attribute("value")
    page.field("Add option").send_keys(Keys.ENTER)
    page.press(f"Remove {key}")
    page.save("expires: 900000 lost")
    page.see("x-dead-letter-exchange", "td")
    assert api.ask("GET", "queues/%2F/options").document["arguments"] == {
        "x-max-priority": 3,
        "x-dead-letter-exchange": "",
        "x-deduplication-header": ["a", "b"],
    }


def existing_names(page: Page, api: Api) -> None:
    """An Add form refuses a name that is in use, and leaves the existing object unchanged."""
    policy = {"pattern": "^taken$", "definition": {"max-length": 5}}
    forms: dict[str, tuple[str, dict[str, object]]] = {
        "user": ("users/taken", {"password": "secret", "tags": "monitoring"}),
        "virtual host": ("vhosts/taken", {"description": "in use"}),
        "queue": ("queues/%2F/taken", {"durable": True}),
        "exchange": ("exchanges/%2F/taken", {"type": "direct", "durable": True}),
        "policy": ("policies/%2F/taken", policy),
        "operator policy": ("operator-policies/%2F/taken", policy),
    }
    for noun, (path, document) in forms.items():
        api.put(path, document)
        settings = f"{path}?columns=tags,description,arguments,pattern"
        before = stored(api, settings)
        page.show(path.partition("/")[0].removeprefix("operator-"))
        page.press(f"Add {noun}")
        page.fill(**{"Username": "taken", "Password": "x"} if noun == "user" else {"Name": "taken"})
        page.press("Save" if document is policy else f"Add {noun}")
        page.see(f"{noun.capitalize()} taken already exists.", ".field .error")
        page.press("Cancel")
        assert stored(api, settings) == before
        api.ask("DELETE", path)


def conflicting_edits(page: Page, api: Api) -> None:
    """A form does not overwrite a change that was made after it was opened, even after a poll."""
    policy = {"pattern": "^contested$", "definition": {"max-length": 5}}
    access = dict.fromkeys(("configure", "write", "read"), "")
    shovel = {"src-uri": "amqp://", "dest-uri": "amqp://", "src-queue": "contested"}
    # Each has a route, a button, a resource, and its first and second body.
    forms: list[tuple[str, str, str, object, object]] = [
        ("policies/%2F/contested", "", "policies/%2F/contested", policy, {**policy, "priority": 1}),
        ("users/contested", "Edit user", "users/contested", {"tags": ""}, {"tags": "monitoring"}),
        ("users/contested", "Edit", "permissions/%2F/contested", access, {**access, "read": "a"}),
        (
            *("links", "Edit", "parameters/shovel/%2F/contested"),
            *({"value": {**shovel, "dest-queue": name}} for name in ("one", "two")),
        ),
    ]
    for route, label, resource, first, second in forms:
        api.put(resource, first)
        page.show(route)
        page.refresh()
        if label:
            page.press(label)
        page.see("Save", "form")
        api.put(resource, second)
        theirs = stored(api, resource)
        page.refresh()
        page.press("Save")
        page.see("was changed after you opened this form", ".error")
        page.press("Cancel")
        assert stored(api, resource) == theirs
    page.show("users/contested")
    page.press("Edit user")
    page.field("Tags")
    for _, _, resource, _, _ in forms:
        api.ask("DELETE", resource)
    page.press("Save")
    page.see("was deleted after you opened this form", ".error")
    page.press("Cancel")
    assert api.ask("GET", "users/contested").status == 404


def conflicting_arguments(page: Page, api: Api) -> None:
    """The same holds for the arguments of a queue."""
    api.put("queues/%2F/argued", {"durable": True, "arguments": {"x-max-length": 5}})
    page.show("queues/%2F/argued?tab=settings")
    page.press("Edit arguments")
    page.fill(**{"x-max-length": "6"})
    api.put("queues/%2F/argued/arguments", {"x-max-length": 1000})
    page.save("1000 → 6")
    page.see("was changed after you opened this form", ".error")
    page.press("Cancel")
    assert api.ask("GET", "queues/%2F/argued").document["arguments"] == {"x-max-length": 1000}


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    saved_policies,
    saved_arguments,
    saved_user,
    options_editor,
    existing_names,
    conflicting_edits,
    conflicting_arguments,
)
