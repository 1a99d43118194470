"""The web UI declares a stream, and shows its offsets, consumer names and messages."""

from collections.abc import Callable
from typing import Final

from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from interop.management.api import Api
from interop.management.browser import Page
from interop.management.states import publish

NAMES: Final = "[aria-label='Named consumers']"
FIRST_MESSAGE: Final = ".message:first-child"


def stream(page: Page, api: Api) -> None:
    """Declare a stream, change a consumer name, and page through the messages."""
    page.open("Queues")
    page.press("Add queue")
    page.fill(Name="events")
    Select(page.browser.find_element(By.CSS_SELECTOR, "dialog [name=type]")).select_by_value(
        "stream"
    )
    page.add_option("x-max-age", "7D")
    page.press("Add queue")
    page.see("No consumer has a name.")
    for number in range(45):
        publish(api, "events", f"event {number}.")
    api.put("queues/%2F/events/offsets/billing", {"offset": 40})
    page.refresh()
    page.see("Last offset\n44", ".stats")
    page.see("billing\t40\t5\t0", NAMES)
    actions = page.evaluate("document.querySelector('.page-header .actions').innerText")
    assert actions.split() == ["Publish", "Pause", "Delete"], actions

    page.press("Set offset")
    page.fill(Offset="46")
    page.press("Save")
    page.see("between 0 and 45", "dialog .error")
    page.fill(Offset="first")
    page.press("Save")
    page.see("billing\t0\t45\t0", NAMES)
    page.press("Forget")
    page.confirm('Forget the offset of "billing"?', "Forget")
    page.see("No consumer has a name.")

    page.tab("Messages")
    page.see("event 0.", FIRST_MESSAGE)
    for label, first in (("Next", 20), ("Newest", 25), ("Previous", 5), ("Oldest", 0)):
        page.press(label)
        page.see(f"event {first}.", FIRST_MESSAGE)
    page.field("Start at offset").send_keys("33", Keys.ENTER)
    page.see("event 33.", FIRST_MESSAGE)
    page.see("33", f"{FIRST_MESSAGE} .position")
    api.ask("DELETE", "queues/%2F/events")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (stream,)
