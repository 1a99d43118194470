"""The web UI shows who did what in a timeline, and marks events and gaps in the charts."""

from collections.abc import Callable
from typing import Final

from selenium.webdriver.common.by import By
from selenium.webdriver.support.select import Select

from interop.management.api import Api
from interop.management.browser import DESKTOP, PHONE, Page
from interop.management.states import publish

FIRST_EVENT: Final = ".timeline:first-of-type .event:first-of-type"


def who_deleted_a_queue(page: Page, api: Api) -> None:
    """Purge and delete a queue, and find both actions in its page and in the timeline."""
    name = "night <b>shift</b>"
    resource = "queues/%2F/night%20%3Cb%3Eshift%3C%2Fb%3E"
    api.put(resource, {"durable": True})
    for _ in range(3):
        publish(api, name, "job")
    page.show(resource)
    page.press("Purge")
    page.confirm("3 messages will be dropped.", "Purge")
    page.see("Purged 3 messages.")
    page.refresh()
    page.see("Waiting time", "figure")
    page.wait("document.querySelector('.mark.critical')")
    page.evaluate("location.hash = document.querySelector('.mark.critical').getAttribute('href')")
    page.see("Queue purged", FIRST_EVENT)
    page.see("By guest through the web UI from 127.0.0.1", FIRST_EVENT)
    page.see("3 messages", FIRST_EVENT)

    api.ask("DELETE", resource)
    page.open("Events")
    page.fill(Filter="<b>shift")
    page.see("2 events", ".card-footer")
    page.see("Queue deleted", FIRST_EVENT)
    Select(page.field("Kind of events")).select_by_visible_text("All events")
    page.see("Queue declared", ".event")
    # Screen readers cannot reach a link inside a summary, and expect no gap in the heading levels.
    assert not page.evaluate("document.querySelector('main summary a, main h3')")
    page.browser.find_element(By.CSS_SELECTOR, f"{FIRST_EVENT} summary").click()
    page.browser.find_element(By.LINK_TEXT, name).click()
    page.see("By guest through the HTTP API", ".notice")
    page.see(name, "h1")


def secrets_and_paging(page: Page, api: Api) -> None:
    """The timeline pages through its events, and shows no password."""
    api.put("users/timeline", {"password": "hunter-2", "tags": ""})
    for number in range(26):
        api.put(f"queues/%2F/paged-{number:02}", {"durable": True})
        api.ask("DELETE", f"queues/%2F/paged-{number:02}")
    page.show("events?kind=all&text=paged-")
    page.see("paged-25", FIRST_EVENT)
    page.press("Older")
    page.see("paged-00", FIRST_EVENT)
    page.press("Newest")
    page.see("paged-25", FIRST_EVENT)
    page.show("events?text=timeline")
    page.browser.find_element(By.XPATH, "//summary//b[.='User added']").click()
    page.see("***", ".event-detail")
    assert "hunter-2" not in page.browser.page_source
    api.ask("DELETE", "users/timeline")
    page.emulate(PHONE)
    page.wait("document.documentElement.scrollWidth <= innerWidth")
    page.emulate(DESKTOP)


def time_ranges(page: Page, _api: Api) -> None:
    """The days before the broker existed are a gap, and the range can move into the past."""
    page.show("overview")
    page.press("7 d")
    page.see("Message rates", "figure")
    page.wait("document.querySelector('.gap')?.width.baseVal.valueInSpecifiedUnits > 95")
    page.press("Earlier")
    page.see(" to ", ".traffic h2")
    page.see("Ready no data", "figcaption")
    page.press("Now")
    page.wait("!location.hash.includes('end=')")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    who_deleted_a_queue,
    secrets_and_paging,
    time_ranges,
)
