"""The page shows delayed and blocked messages, and counts them before and after it acts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from selenium.webdriver.support.select import Select

from interop.management.api import Api
from interop.management.browser import Page
from interop.management.editing import put

RETRIES: Final = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000}


def publish(api: Api, queue: str, payload: str, **headers: str) -> None:
    """Publish a message to a queue."""
    message = {"routing_key": queue, "payload": payload, "payload_encoding": "string"}
    document = {**message, "properties": {"headers": headers}}
    api.ask("POST", "exchanges/%2F/amq.default/publish", document)


def with_delayed(api: Api, queue: str) -> None:
    """Make a queue with three delayed messages and a ready one."""
    put(api, f"queues/%2F/{queue}", {"durable": True, "arguments": RETRIES})
    for _ in range(3):
        publish(api, queue, "failed once")
    taking = {"count": 3, "ackmode": "manual", "encoding": "auto", "return_after_s": 600}
    tokens = [each["token"] for each in api.ask("POST", f"queues/%2F/{queue}/get", taking).document]
    api.ask("POST", f"queues/%2F/{queue}/settle", {"tokens": tokens, "outcome": "requeue"})
    publish(api, queue, "new")


def agree_to(page: Page, button: str, question: str) -> None:
    """Press a button, and say yes to a question that begins like this."""
    page.press(button)
    asked = page.browser.switch_to.alert.text
    page.agree()
    assert asked.startswith(question), asked


def delayed_messages(page: Page, api: Api) -> None:
    """Look at delayed messages, and retry them."""
    with_delayed(api, "retried")
    page.show("queues/%2F/retried")
    page.see("waiting for a retry", "td")
    Select(page.field("In the state")).select_by_visible_text("Delayed")
    page.press("Look at the first messages")
    page.see("failed once", "pre")
    page.press("Retry the delayed messages now")
    page.see("3 messages released for a retry.")
    assert api.ask("GET", "queues/%2F/retried").document["messages_ready"] == 4


def true_numbers(page: Page, api: Api) -> None:
    """Purge, delete and move name the same number before and after."""
    for name in ("purged", "deleted", "marked-1", "marked-2", "moved"):
        with_delayed(api, name)
    page.show("queues/%2F/purged")
    page.see("purged", "h1")
    agree_to(page, "Purge", "Drop 4 messages of purged, 3 of them delayed?")
    page.see("4 messages dropped.")
    page.show("queues/%2F/deleted")
    page.see("deleted", "h1")
    agree_to(page, "Delete", "Delete deleted with 4 messages?")
    page.see("The queue is deleted, with 4 messages.")
    page.show("queues?name=marked-")
    page.wait("document.querySelectorAll('.mark').length === 2")
    page.press("Mark all")
    agree_to(page, "Purge the marked", "Purge 2 queues with 8 messages?")
    page.see("Purged: 2 queues with 8 messages.")
    page.show("queues/%2F/moved")
    page.press("Move messages")
    page.see("all messages: 4", "select")
    page.fill(To_queue="purged")
    page.press("Move")
    page.see("purged\tdone\t4", "tr")


def blocked_groups(page: Page, api: Api) -> None:
    """A blocked group is shown with its key."""
    put(api, "queues/%2F/grouped", {"durable": True, "arguments": {"x-group-header": "customer"}})
    for _ in range(3):
        publish(api, "grouped", "order", customer="<b>ann</b>")
    taking = {"count": 3, "ackmode": "manual", "encoding": "auto", "return_after_s": 600}
    assert len(api.ask("POST", "queues/%2F/grouped/get", taking).document) == 1
    page.show("queues/%2F/grouped")
    page.see("<b>ann</b>\t2", "tr")
    agree_to(page, "Delete", "Delete grouped with 2 messages? It also drops 1 message ")
    page.see("The queue is deleted, with 2 messages.")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    delayed_messages,
    true_numbers,
    blocked_groups,
)
