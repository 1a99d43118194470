"""The web page as its users need it. Each scenario names queues of its own."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final
from urllib.parse import quote

from selenium.webdriver.common.by import By

from interop.management import editing, large, states
from interop.management.api import Api
from interop.management.browser import DESKTOP, PHONE, Page

# JavaScript has no such integer.
LARGE: Final = 1234567890123456789


def redraw(page: Page) -> None:
    """Let the page ask the broker again, as it does itself every few seconds."""
    page.ask("dispatchEvent(new Event('changed'))")
    page.wait("document.getElementById('main').ariaBusy === 'false'")


def log_in(page: Page, _api: Api) -> None:
    """A wrong password is told beside the form."""
    page.browser.get(page.url)
    page.fill(User="guest", Password="wrong")
    page.press("Log in")
    page.see("Login failed")
    page.log_in()
    page.see("This broker is empty")
    page.see("Nodes")


def queue_and_messages(page: Page, _api: Api) -> None:
    """Make a queue, publish, look, bind, move, purge."""
    name = "orders/<b>new</b> 100%"
    page.open("Queues")
    page.press("Add a queue")
    page.fill(Name=name)
    page.press("Arguments")
    page.fill(**{"x-max-length": "10"})
    page.press("Add")
    page.see(name, "h1")
    page.see("x-max-length", "td")
    page.press("Publish a message")
    page.fill(Message='{"markup": "<script>alert(1)</script>"}', Headers=f"customer: {LARGE}")
    page.press("Publish")
    page.see("The message is in a queue.")
    page.press("Look at the first messages")
    page.see('  "markup": "<script>alert(1)</script>"', "pre")
    page.see(str(LARGE), "td")
    page.press("Add a binding")
    page.fill(From_exchange="nothing", Key="orders.#")
    page.press("Bind")
    page.see("there is no exchange 'nothing'", "form")
    page.fill(From_exchange="amq.topic")
    page.press("Bind")
    page.see("orders.#", "td")
    page.press("Move messages")
    page.fill(To_queue="nowhere")
    page.press("Move")
    page.see("nowhere", "form")
    page.press("Purge")
    page.agree()
    page.see("1 message dropped.")


def attention(page: Page, api: Api) -> None:
    """The first page names a queue that nobody consumes, and leads to it."""
    api.ask("PUT", "queues/%2F/forgotten", {"durable": True})
    message = {"routing_key": "forgotten", "payload": "m", "payload_encoding": "string"}
    api.ask("POST", "exchanges/%2F/amq.default/publish", {**message, "properties": {}})
    page.open("Overview")
    page.see("forgotten has no consumer: 1 message waits", "li")
    page.browser.find_element(By.LINK_TEXT, "forgotten").click()
    page.see("forgotten", "h1")


def change_a_queue(page: Page, api: Api) -> None:
    """Pause a queue, let it go on, and give it another limit."""
    api.ask("PUT", "queues/%2F/busy", {"durable": True, "arguments": {"x-expires": 900000}})
    page.show("queues/%2F/busy")
    page.press("Pause")
    page.see("This queue is paused", "p")
    page.press("Resume")
    page.wait("!document.querySelector('.warning')")
    page.press("Change the arguments")
    page.fill(**{"x-expires": "", "x-max-length": "7"})
    page.press("Change")
    page.see("x-max-length", "td")
    assert api.ask("GET", "queues/%2F/busy").document["arguments"] == {"x-max-length": 7}


def several_queues(page: Page, api: Api) -> None:
    """Mark queues in the list, and delete them after one question."""
    for name in ("old-1", "old-2"):
        api.ask("PUT", f"queues/%2F/{name}", {"durable": True})
    page.show("queues?name=old-")
    page.see("old-2", "td")
    page.press("Mark all")
    page.press("Delete the marked")
    page.agree()
    page.see("Deleted: 2 queues with 0 messages.")
    page.see('No name has "old-" in it.')


def refusals(page: Page, api: Api) -> None:
    """The text of a refusal stands beside the field that it is about, until the next try."""
    page.show("queues")
    page.see("Queues", "h1")
    page.press("Add a queue")
    page.press("Arguments")
    page.fill(Name="refused", Others="{")
    page.press("Arguments")
    page.press("Add")
    page.see("This is no JSON", "form")
    beside = 'document.activeElement.closest(".field").querySelector(".refusal").textContent'
    assert page.ask(beside).startswith("This is no JSON")
    redraw(page)
    assert page.ask(beside).startswith("This is no JSON")
    api.ask("PUT", "queues/%2F/gone", {"durable": True})
    page.show("queues/%2F/gone")
    page.see("gone", "h1")
    api.ask("DELETE", "queues/%2F/gone")
    redraw(page)
    page.see("gone is not there", "h1")
    assert not page.ask("document.getElementById('alarm').textContent")


def changed_password(page: Page, api: Api) -> None:
    """Whoever is logged out is asked again, and goes on where they were."""
    api.ask("PUT", "users/eve", {"password": "one", "tags": "monitoring"})
    page.press("Log out")
    page.log_in("eve", "one")
    page.see("Nodes")
    page.show("exchanges")
    page.see("Exchanges", "h1")
    api.ask("PUT", "users/eve", {"password": "two", "tags": "monitoring"})
    redraw(page)
    page.see("Login failed")
    page.fill(User="eve", Password="two")
    page.press("Log in")
    page.see("Exchanges", "h1")
    assert not page.browser.find_elements(By.LINK_TEXT, "Users")
    page.press("Log out")
    page.fill(User="guest", Password="guest")
    page.press("Log in")
    page.see("Exchanges", "h1")


def many(api: Api, start: str) -> None:
    """Sixty queues."""
    queues = [{"name": f"{start}-{number:02}", "vhost": "/"} for number in range(60)]
    api.ask("POST", "definitions", {"queues": queues})


def drawn_again(page: Page, api: Api) -> None:
    """The keyboard focus, marked text, and what was typed and marked stay."""
    many(api, "stay")
    page.show("queues?name=stay")
    page.see("stay-49", "td")
    page.ask("document.querySelectorAll('td a')[3].focus()")
    page.ask("getSelection().selectAllChildren(document.querySelectorAll('td a')[5])")
    page.ask("document.querySelectorAll('.mark')[7].checked = true")
    api.ask("DELETE", "queues/%2F/stay-00")
    redraw(page)
    page.wait("document.querySelector('td a').textContent === 'stay-01'")
    assert page.ask("document.activeElement.textContent") == "stay-03"
    assert page.ask("getSelection().toString()") == "stay-05"
    marked = "[...document.querySelectorAll('.mark:checked')].map((one) => one.dataset.name)"
    assert page.ask(marked) == ["stay-07"]


def way_back(page: Page, api: Api) -> None:
    """Search, order and page are in the address."""
    many(api, "back")
    page.show("queues")
    page.fill(Part_of_the_name="back")
    page.see("60 of ")
    page.press("Name")
    page.press("Name ▲")
    page.press("Next")
    page.see("back-09", "td")
    page.browser.find_element(By.LINK_TEXT, "back-05").click()
    page.see("back-05", "h1")
    page.browser.back()
    page.see("back-09", "td")
    page.see("page 2 of 2")
    page.browser.refresh()
    page.see("back-09", "td")
    assert page.field("Part of the name").get_attribute("value") == "back"


def late_answers(page: Page, api: Api) -> None:
    """An answer to earlier letters does not replace that to later ones."""
    many(api, "late")
    page.show("queues?name=late")
    page.see("late-00", "td")
    page.ask(
        """(() => {
          const real = fetch;
          window.fetch = async (url, how) => {
            const answer = await real(url, how);
            if (/name=late-1&/.test(url)) await new Promise((go) => { window.letGo = go; });
            return answer;
          };
        })()"""
    )
    field = page.field("Part of the name")
    field.send_keys("-1")
    page.wait("Boolean(window.letGo)")
    field.send_keys("7")
    page.see("1 of ")
    page.ask("window.letGo()")
    redraw(page)
    page.see("late-17", "td")
    assert page.ask("document.querySelectorAll('tbody tr').length") == 1


def percent(page: Page, api: Api) -> None:
    """A `%` in a link that somebody typed need not begin a code."""
    api.ask("PUT", f"queues/%2F/{quote('100%')}", {})
    page.show("queues/%2F/100%")
    page.see("100%", "h1")
    page.see("Nobody consumes this queue.")


def phone(page: Page, api: Api) -> None:
    """On a phone the menu stays in sight, and names are not broken into pieces."""
    api.ask("PUT", "queues/%2F/customer-notifications", {})
    page.browser.execute_cdp_cmd(
        "Emulation.setDeviceMetricsOverride",
        {"width": PHONE[0], "height": PHONE[1], "deviceScaleFactor": 1, "mobile": True},
    )
    page.show("queues?name=customer")
    page.see("customer-notifications", "td")
    assert page.ask("document.querySelector('td a').getClientRects().length") == 1
    assert page.ask("document.documentElement.scrollWidth") <= PHONE[0]
    page.ask("scrollTo(0, 1000)")
    page.open("Users")
    assert page.ask("document.querySelector('header').getBoundingClientRect().bottom") > 20
    page.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
    page.browser.set_window_size(*DESKTOP)


def users_and_policies(page: Page, _api: Api) -> None:
    """Add a user with permissions, and a policy."""
    page.open("Users")
    page.fill(Name="ann", Password="secret", Tags="monitoring")
    page.press("Add")
    page.see("The user may enter no virtual host.")
    page.press("Set")
    page.see(".*", "td")
    page.open("Policies")
    page.browser.find_element(By.LINK_TEXT, "Add a policy").click()
    page.see("New policy", "h1")
    page.fill(Name="short")
    page.press("Settings")
    page.fill(**{"max-length": "-5"})
    page.press("Set the policy")
    page.see("max-length is a whole number from 0", "form")
    page.fill(**{"max-length": "5"})
    page.press("Set the policy")
    page.see("max-length: 5", "td")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    *(log_in, queue_and_messages, attention, change_a_queue, several_queues, refusals),
    *(changed_password, drawn_again, way_back, late_answers, percent, phone, users_and_policies),
    *editing.SCENARIOS,
    *large.SCENARIOS,
    *states.SCENARIOS,
)


def run(page: Page, api: Api) -> None:
    """All of them. Raises AssertionError."""
    for scenario in SCENARIOS:
        print(f"web page: {scenario.__name__.replace('_', ' ')}", flush=True)
        scenario(page, api)
    problems = [line for line in page.browser.get_log("browser") if line["level"] == "SEVERE"]
    # Refused requests are among them.
    problems = [line for line in problems if "Failed to load resource" not in line["message"]]
    assert not problems, problems
