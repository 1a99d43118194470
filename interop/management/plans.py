"""The web UI shows the broker's plan before it destroys messages, or ends clients."""

import json
from collections.abc import Callable
from tempfile import NamedTemporaryFile
from typing import Final

from selenium.webdriver import ActionChains
from selenium.webdriver.common.by import By

from interop.management.api import Api
from interop.management.browser import Page


def put_policy(api: Api, name: str, pattern: str, priority: int, **definition: object) -> None:
    """Set a policy. An underscore in a key stands for a hyphen."""
    keys = {key.replace("_", "-"): value for key, value in definition.items()}
    api.put(f"policies/%2F/{name}", {"pattern": pattern, "priority": priority, "definition": keys})


def choose_file(page: Page, text: str) -> None:
    """Submit the import dialog with a file, and wait for the plan or an error."""
    with NamedTemporaryFile("w", suffix=".json") as file:
        file.write(text)
        file.flush()
        page.press("Import definitions")
        page.field("Definitions file").send_keys(file.name)
        page.press("Import")
        page.wait("document.querySelector('.plan, .error:not(:empty)')")


def uncovered_limit(page: Page, api: Api) -> None:
    """Deleting or outranking a policy shows what the policy beneath it would drop."""
    put_policy(api, "big", "^capped$", 10, max_length=1000)
    put_policy(api, "small", "^capped$", 1, max_length=3)
    api.fill("capped", 50)
    page.show("policies/%2F/big")
    page.fill(Priority="0")
    save = page.browser.find_element(By.CSS_SELECTOR, "main form .primary")
    ActionChains(page.browser).double_click(save).perform()
    page.see("47 messages will be dropped.", ".plan")
    # An edit withdraws the plan, and with it the confirmation.
    page.fill(Priority="-1")
    page.wait("!document.querySelector('.plan')")
    page.press("Delete")
    page.see("big → small", "dialog .plan")
    assert api.ready("capped") == 50
    page.confirm("47 messages will be dropped.", "Delete")
    page.see("Policy deleted.")
    assert api.ready("capped") == 3
    api.ask("DELETE", "policies/%2F/small")


def lowered_limit(page: Page, api: Api) -> None:
    """A lower limit in the arguments shows how many messages it dead-letters."""
    api.fill("overflow", 0)
    api.fill("long", 200, **{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "overflow"})
    page.show("queues/%2F/long?tab=settings")
    page.press("Edit arguments")
    page.add_option("x-max-length", "10")
    page.press("Save")
    page.see("190 messages will be dead-lettered.", ".plan")
    assert api.ready("long") == 200
    page.press("Confirm")
    page.see("Arguments saved.")
    assert api.ready("long") == 10


def displaced_policy(page: Page, api: Api) -> None:
    """A new policy shows where it loses, and the options that are lost where it wins."""
    put_policy(api, "dead", "^displaced$", 1, dead_letter_exchange="amq.fanout")
    api.fill("displaced", 1)
    page.show("policies/new")
    page.fill(Name="ttl", Pattern="^displaced$")
    page.add_option("message-ttl", "60000")
    page.press("Save")
    page.see("dead still wins", ".plan")
    page.fill(Priority="2")
    page.add_option("expires", "600000")
    page.press("Save")
    page.see("dead-letter-exchange: amq.fanout lost", ".plan")
    page.see("The TTL applies only to new messages.", ".plan")
    page.see("a queue that stays unused is deleted", ".plan")
    page.press("Cancel")
    assert api.ask("GET", "policies/%2F/ttl").status == 404
    api.ask("DELETE", "policies/%2F/dead")


def renamed_policy(page: Page, api: Api) -> None:
    """A renamed policy replaces the old one, and no weaker policy applies in between."""
    put_policy(api, "former", "^renamed$", 5, max_length=10)
    put_policy(api, "beneath", "^renamed$", 0, max_length=1)
    api.fill("renamed", 10)
    page.show("policies/%2F/former")
    page.fill(Name="latter", **{"max-length": "20"})
    page.save("former → latter")
    page.see("Policy latter saved.")
    assert api.ask("GET", "policies/%2F/former").status == 404
    assert api.ready("renamed") == 10
    for name in ("beneath", "latter"):
        api.ask("DELETE", f"policies/%2F/{name}")


def growing_queue(page: Page, api: Api) -> None:
    """If more would be lost than the dialog showed, it asks again, but not forever."""
    api.fill("growing", 0)
    page.show("queues/%2F/growing")
    page.press("Purge")
    page.see("No message is dropped", ".plan")
    api.fill("growing", 5)
    page.press("Purge")
    page.see("the effect has grown", ".plan")
    page.see("5 messages will be dropped.", ".plan")
    api.fill("growing", 1)
    assert api.ready("growing") == 6
    page.press("Purge")
    page.see("Purged 6 messages.")


def unroutable_overflow(page: Page, api: Api) -> None:
    """Messages whose dead letters would reach no queue are announced as dropped."""
    api.fill("astray", 200, **{"x-dead-letter-exchange": "amq.direct"})
    page.show("queues/%2F/astray?tab=settings")
    page.press("Edit arguments")
    page.add_option("x-max-length", "10")
    page.press("Save")
    page.see("190 messages will be dropped.", ".plan")
    assert "dead-lettered" not in page.text(".plan")
    page.press("Confirm")
    page.see("Arguments saved.")
    api.ask("DELETE", "queues/%2F/astray")


def cut_route(page: Page, api: Api) -> None:
    """Deleting a dead-letter exchange names the queues that use it."""
    api.put("exchanges/%2F/failures", {"type": "fanout", "durable": True})
    api.fill("failed-orders", 0)
    api.ask("POST", "bindings/%2F/e/failures/q/failed-orders", {})
    api.fill("failing-orders", 0, **{"x-dead-letter-exchange": "failures"})
    page.show("exchanges/%2F/failures")
    page.press("Delete")
    page.see("The dead letters of queue 'failing-orders'", "dialog .plan")
    assert "No message is dropped" not in page.text(".plan")
    page.press("Cancel")


def last_binding(page: Page, api: Api) -> None:
    """An auto-delete exchange goes with its last binding, and the user leaves its page."""
    api.put("exchanges/%2F/fleeting", {"type": "fanout", "auto_delete": True})
    api.fill("fleeting", 0)
    api.ask("POST", "bindings/%2F/e/fleeting/q/fleeting", {})
    page.show("exchanges/%2F/fleeting")
    page.press("Remove")
    page.confirm("auto-delete exchange 'fleeting' will be deleted too", "Remove")
    page.see("Binding and auto-delete exchange removed.")
    page.wait("location.hash.split('?')[0] === '#/exchanges'")


def vanished_queue(page: Page, api: Api) -> None:
    """A queue that is deleted while its dialog is open is reported by name."""
    api.fill("unplanned", 0)
    page.show("queues/%2F/unplanned")
    page.press("Purge")
    page.see("No message is dropped", ".plan")
    api.ask("DELETE", "queues/%2F/unplanned")
    page.press("Purge")
    page.see("unplanned", "dialog .error")
    page.press("Cancel")


def mixed_selection(page: Page, api: Api) -> None:
    """A bulk purge leaves out streams, and the queues for which the broker would refuse it."""
    api.fill("mixed-classic", 2)
    api.fill("mixed-stream", 3, **{"x-queue-type": "stream"})
    with api.connect() as connection:
        connection.channel().queue_declare("mixed-exclusive", exclusive=True)
        page.show("queues?name=mixed-")
        page.field("Select mixed-stream").click()
        assert "Purge" not in page.text(".bulk-actions")
        page.field("Select all").click()
        page.press("Purge selected")
        page.see("This skips 1 stream", "dialog")
        page.see("mixed-exclusive", ".plan .warning")
        page.confirm("2 messages will be dropped.", "Purge")
        page.see("Purged 2 messages from 1 queue.")


def deleted_virtual_host(page: Page, api: Api) -> None:
    """Deleting a virtual host shows its messages, consumers and connections."""
    api.put("vhosts/doomed", {})
    api.fill("work", 4, "doomed")
    with api.connect("doomed") as connection:
        connection.channel().basic_consume("work", lambda *_: None)
        page.show("vhosts")
        page.browser.find_element(By.XPATH, "//tr[td='doomed']//button").click()
        page.see("4 messages will be dropped, including 4 in flight.", ".plan")
        page.see("1 consumer will be cancelled.\n1 connection will be closed.", ".plan")
    page.press("Delete")
    page.see("Virtual host deleted.")


def previewed_import(page: Page, api: Api) -> None:
    """An import shows what it would overwrite, and refuses a file without definitions."""
    access = {"configure": "", "write": "", "read": "^team"}
    api.put("users/reader", {"password": "secret", "tags": ""})
    api.put("permissions/%2F/reader", access)
    page.show("definitions")
    mistyped = {"permissions": [{**access, "user": "reader", "vhost": "/", "read": "^team("}]}
    for text, shown in {
        "": "This file has no definitions.",
        "{": "invalid JSON",
        "users:\n  - name: #ann": "line 2: a value is missing",
        "vhosts:\n  - name: 1.10": "1.10",
        json.dumps(mistyped): 'read: ^team → ""',
    }.items():
        choose_file(page, text)
        page.see(shown, "dialog")
        page.press("Cancel")
    assert api.ask("GET", "permissions/%2F/reader").document["read"] == "^team"
    api.ask("DELETE", "users/reader")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    uncovered_limit,
    lowered_limit,
    displaced_policy,
    renamed_policy,
    growing_queue,
    unroutable_overflow,
    cut_route,
    last_binding,
    vanished_queue,
    mixed_selection,
    deleted_virtual_host,
    previewed_import,
)
