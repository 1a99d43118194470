"""The web UI finds, counts, pages through and deletes messages."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from selenium.webdriver.common.keys import Keys

from interop.management.api import Api
from interop.management.browser import Page
from interop.management.states import publish, with_delayed


def find_and_delete(page: Page, api: Api) -> None:
    """The header's box finds a task far down a queue, and the result can be deleted."""
    api.put("queues/%2F/searched", {})
    for number in range(60):
        publish(api, "searched", f"row {number}", task=f"kind-{number % 2}", id=f"needle-{number}")
    page.show("queues/%2F/searched?tab=messages")
    page.press("Search or page through")
    page.press("Next")
    page.see("kind-1", "summary")
    page.see("60", ".position")
    page.field("Search messages").send_keys("id:needle-57", Keys.ENTER)
    page.wait("document.querySelectorAll('.result').length === 1")
    page.see("Waits because the queue has no consumers", ".whereabouts")
    page.field("Select message 1").click()
    page.press("Delete selected")
    page.confirm("Delete 1 message?", "Delete")
    page.see("Deleted 1 message.")
    page.see("No messages match.")
    page.show("search?queue=searched&by=header:task")
    page.wait("/kind-0\\s+30\\s+kind-1\\s+29/.test(document.querySelector('tbody')?.innerText)")
    page.show("search?q=colour:red")
    page.see("unknown filter 'colour:'", ".notice")
    api.ask("DELETE", "queues/%2F/searched")


def deliver_now(page: Page, api: Api) -> None:
    """One delayed message can be delivered before the others."""
    with_delayed(api, "hurried")
    page.show("search?queue=hurried&q=state:delayed")
    page.see("Waits for a retry", ".whereabouts")
    page.field("Select message 2").click()
    page.press("Deliver now")
    page.confirm("End the delay of 1 message?", "Deliver")
    page.see("Released 1 message.")
    assert api.ask("GET", "queues/%2F/hurried").document["messages_delayed"] == 2
    api.ask("DELETE", "queues/%2F/hurried")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (find_and_delete, deliver_now)
