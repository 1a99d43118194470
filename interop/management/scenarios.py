"""Browser tests of the web UI. They share one broker, so each uses its own queue names."""

import re
from collections.abc import Callable
from contextlib import suppress
from tempfile import NamedTemporaryFile
from typing import Final
from urllib.parse import quote

import pika
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

from amqbroker import __version__
from interop.management import (
    editing,
    history,
    large,
    layout,
    links,
    outcomes,
    plans,
    search,
    states,
    streams,
    topology,
    users,
)
from interop.management.api import Api
from interop.management.browser import DESKTOP, PHONE, WAIT_S, Page

# An integer that a JavaScript number cannot represent.
LARGE: Final = 1234567890123456789


def log_in(page: Page, api: Api) -> None:
    """A wrong password shows an error. The header then names the cluster and the version."""
    api.put("cluster-name", {"name": "staging"})
    page.browser.get(page.url)
    page.log_in(password="wrong")
    page.see("Login failed")
    page.log_in()
    page.see("There are no queues yet.")
    page.see("staging", "header")
    page.see(f"v{__version__}", "header")
    page.wait("/^\\d\\d:\\d\\d$/.test(document.querySelector('.time-tick').textContent)")


def queue_and_messages(page: Page, _api: Api) -> None:
    """Add a queue, then publish, browse, bind, move and purge."""
    name = "orders/<b>new</b> 100%"
    page.open("Queues")
    page.press("Add queue")
    page.fill(Name=name)
    page.add_option("x-max-length", "10")
    page.press("Add queue")
    page.see(name, "h1")
    page.see("Limit", ".badge")
    page.tab("Messages")
    page.press("Publish")
    page.fill(Payload='{"markup": "<script>alert(1)</script>"}', Headers=f"customer: {LARGE}")
    page.press("Publish")
    page.see("markup", "summary")
    page.browser.find_element(By.CSS_SELECTOR, ".message summary").send_keys(Keys.ENTER)
    page.see('  "markup": "<script>alert(1)</script>"', "pre")
    page.see(str(LARGE), "dd")
    page.tab("Bindings")
    page.press("Add binding")
    page.fill(Source_exchange="nothing", Routing_key="orders.#")
    page.press("Add binding")
    page.see("'nothing'", ".error")
    page.fill(Source_exchange="amq.topic")
    page.press("Add binding")
    page.see("orders.#", "td")
    page.press("Remove")
    page.confirm("Remove the binding from amq.topic", "Remove")
    page.see("Binding removed.")
    page.press("Move or replay")
    page.fill(Destination_queue="nowhere")
    page.press("Move")
    page.see("nowhere", ".error")
    page.press("Cancel")
    page.press("Purge")
    page.confirm("1 message will be dropped.", "Purge")
    page.see("Purged 1 message.")


def findings(page: Page, api: Api) -> None:
    """The overview reports a queue without consumers and a paused queue, and links to them."""
    for name in ("forgotten", "halted"):
        api.put(f"queues/%2F/{name}", {"durable": True})
        states.publish(api, name, "m")
    api.ask("PUT", "queues/%2F/halted/pause")
    page.open("Overview")
    page.see("forgotten has no consumers, and 1 message ready", "li")
    page.see("halted is paused,", "li")
    page.see("Warning", "li")
    page.browser.find_element(By.LINK_TEXT, "forgotten").click()
    page.see("forgotten", "h1")


def selected_virtual_host(page: Page, api: Api) -> None:
    """The selection follows from page to page. Notes appear, and U+202E reverses nothing."""
    api.put("vhosts/north", {})
    api.put("exchanges/north/celeryev", {"type": "topic"})
    listeners = api.ask("GET", "overview").document["listeners"]
    port = next(each["port"] for each in listeners if each["protocol"] == "amqp")
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, "north")) as client:
        for exchange in ("amq.direct", "celeryev"):
            client.channel().basic_publish(exchange, "a\u202eb", b"m")
    page.show("queues")
    Select(page.field("Show virtual host")).select_by_value("north")
    page.see("No queues yet")
    for label in (
        "Events",
        "Search",
        "Exchanges",
        "Policies",
        "Links",
        "Connections",
        "Channels",
        "Consumers",
        "Limits",
        "Overview",
    ):
        page.open(label)
        assert page.field("Show virtual host").get_attribute("value") == "north", label
        assert "forgotten" not in page.evaluate("document.body.innerText"), label
    (loss,) = api.ask("GET", "attention?vhost=north").document["findings"]
    page.see(loss["advice"].replace("`", ""), "li")
    page.see("routing key 'a\\u202eb'", "li")
    page.press("Show 1 note")
    page.browser.find_element(By.LINK_TEXT, "celeryev").click()
    page.see("Notes", "h2")
    Select(page.field("Show virtual host")).select_by_value("")
    page.see("Exchanges", "h1")
    page.open("Queues")
    page.see("forgotten", "td")
    page.open("Search")
    page.see("virtual hosts (/, north", "span")
    Select(page.field("Show virtual host")).select_by_value("north")
    page.see('No messages match. Only the virtual host "north" was searched.')
    api.ask("DELETE", "vhosts/north")
    page.open("Queues")
    page.see("forgotten", "td")
    assert "north" not in page.evaluate("location.hash")


def partial_findings(page: Page, api: Api) -> None:
    """A user who cannot see every virtual host gets no all-clear."""
    api.put("users/oncall", {"password": "oncall", "tags": "monitoring"})
    page.open("Overview")
    page.press("Log out")
    page.log_in("oncall", "oncall")
    page.see("Not checked: the virtual hosts in which you have no permissions.", ".findings")
    assert not page.evaluate("document.querySelector('.all-clear')")
    page.press("Log out")
    page.log_in()
    page.see("forgotten has no consumers,", "li")
    api.ask("DELETE", "users/oncall")


def pause_and_resume(page: Page, api: Api) -> None:
    """Pause a queue and resume it."""
    api.put("queues/%2F/busy", {"durable": True})
    page.show("queues/%2F/busy")
    page.press("Pause")
    page.see("This queue is paused", "p")
    page.press("Resume")
    page.wait("!document.querySelector('.notice')")


def keyboard(page: Page, api: Api) -> None:
    """Tabs are in the URL and keep the focus. Enter in a confirmation cancels it."""
    api.put("queues/%2F/kept", {"durable": True})
    page.show("queues/%2F/kept")
    page.browser.find_element(By.LINK_TEXT, "Replicas").send_keys(Keys.ENTER)
    page.see("Leader", "td")
    assert page.evaluate("document.activeElement.textContent") == "Replicas"
    page.browser.refresh()
    page.see("Leader", "td")
    page.evaluate("document.getElementById('skip').click()")
    assert page.evaluate("[document.activeElement.id, location.hash]") == [
        "main",
        "#/queues/%2F/kept?tab=replicas",
    ]
    page.press("Delete")
    page.see("cannot be undone.", "dialog")
    page.browser.switch_to.active_element.send_keys(Keys.ENTER)
    page.wait("document.activeElement.textContent === 'Delete'")
    assert api.ask("GET", "queues/%2F/kept").status == 200


def clients(page: Page, api: Api) -> None:
    """A channel-wide prefetch limit is shown, and closing a connection asks first."""
    listeners = api.ask("GET", "overview").document["listeners"]
    port = next(each["port"] for each in listeners if each["protocol"] == "amqp")
    named = {"connection_name": "worker"}
    client = pika.BlockingConnection(
        pika.ConnectionParameters("127.0.0.1", port, client_properties=named)
    )
    channel = client.channel()
    channel.queue_declare("tasks")
    channel.basic_qos(prefetch_count=8, global_qos=True)
    channel.basic_consume("tasks", lambda *_: None)
    for route in ("queues/%2F/tasks?tab=consumers", "consumers", "channels"):
        page.show(route)
        page.see("8 per channel", "td")
    page.open("Connections")
    page.browser.find_element(By.LINK_TEXT, "worker").click()
    page.press("Close connection")
    page.confirm('Close the connection "worker"?', "Close connection")
    page.see("Connection closed.")
    with suppress(pika.exceptions.ConnectionClosedByBroker):
        client.sleep(WAIT_S)
    page.refresh()
    page.see("No clients are connected.")


def delete_selected(page: Page, api: Api) -> None:
    """Delete several queues after one confirmation."""
    for name in ("old-1", "old-2"):
        api.put(f"queues/%2F/{name}", {"durable": True})
    page.show("queues?name=old-")
    page.field("Select all").click()
    page.press("Delete selected")
    page.confirm("Delete 2 queues (old-1, old-2)", "Delete")
    page.see("Deleted 2 queues containing 0 messages.")
    page.see('No queues match "old-".')


def errors(page: Page, api: Api) -> None:
    """An error stays next to its field until the next attempt."""
    page.show("queues")
    page.press("Add queue")
    page.fill(Name="refused")
    Select(page.field("Add option")).select_by_value("(custom)")
    page.fill(Option_name="x-mine", Option_value="{")
    page.press("Add queue")
    page.see("Invalid JSON", "form")
    page.refresh()
    error = 'document.activeElement.closest(".field").querySelector(".error").textContent'
    assert page.evaluate(error).startswith("Invalid JSON")
    api.put("queues/%2F/gone", {"durable": True})
    page.show("queues/%2F/gone")
    api.ask("DELETE", "queues/%2F/gone")
    page.refresh()
    page.see('"gone" does not exist.')
    assert not page.evaluate("document.getElementById('alarm').textContent")


def changed_password(page: Page, api: Api) -> None:
    """A user whose password changes logs in again and continues where they were."""
    api.put("users/eve", {"password": "one", "tags": "monitoring"})
    page.open("Overview")
    page.press("Log out")
    page.log_in("eve", "one")
    page.see("Nodes")
    page.show("exchanges")
    page.press("Add exchange")
    page.fill(Name="unsaved")
    api.put("users/eve", {"password": "two", "tags": "monitoring"})
    page.refresh()
    page.see("Your password has changed")
    page.log_in("eve", "two")
    assert page.field("Name").get_attribute("value") == "unsaved"
    page.press("Cancel")
    assert not page.browser.find_elements(By.LINK_TEXT, "Users")
    page.press("Log out")
    page.log_in()
    page.see("Exchanges", "h1")


def create_queues(api: Api, prefix: str) -> None:
    """Create 60 queues, which fill more than one page."""
    queues = [{"name": f"{prefix}-{number:02}", "vhost": "/"} for number in range(60)]
    api.ask("POST", "definitions", {"queues": queues})


def refresh_keeps_state(page: Page, api: Api) -> None:
    """A refresh keeps the keyboard focus, the text selection and the selected queues."""
    create_queues(api, "stay")
    page.show("queues?name=stay")
    page.see("stay-49", "td")
    page.evaluate("document.querySelectorAll('td a')[3].focus()")
    page.evaluate("getSelection().selectAllChildren(document.querySelectorAll('td a')[5])")
    page.evaluate("document.querySelectorAll('.select')[7].checked = true")
    api.ask("DELETE", "queues/%2F/stay-00")
    page.refresh()
    page.wait("document.querySelector('td a').textContent === 'stay-01'")
    assert page.evaluate("document.activeElement.textContent") == "stay-03"
    assert page.evaluate("getSelection().toString()") == "stay-05"
    selected = "[...document.querySelectorAll('.select:checked')].map((one) => one.dataset.name)"
    assert page.evaluate(selected) == ["stay-07"]


def back_button(page: Page, api: Api) -> None:
    """The filter, sort order and page number are in the URL."""
    create_queues(api, "back")
    page.show("queues")
    page.fill(Filter="back")
    page.see("60 of ")
    page.press("Name")
    page.see("Name", "[aria-sort=ascending]")
    page.press("Name")
    page.see("Name", "[aria-sort=descending]")
    page.press("Next")
    page.see("back-09", "td")
    page.browser.find_element(By.LINK_TEXT, "back-05").click()
    page.see("back-05", "h1")
    page.browser.back()
    page.see("back-09", "td")
    page.see("Page 2 of 2")
    page.browser.refresh()
    page.see("back-09", "td")
    assert page.field("Filter").get_attribute("value") == "back"


def late_responses(page: Page, api: Api) -> None:
    """A slow response for an earlier filter does not replace the result of a later one."""
    create_queues(api, "late")
    page.show("queues?name=late")
    page.see("late-00", "td")
    page.evaluate(
        """(() => {
          const real = fetch;
          window.fetch = async (url, how) => {
            const answer = await real(url, how);
            if (/name=late-1&/.test(url)) await new Promise((go) => { window.release = go; });
            return answer;
          };
        })()"""
    )
    field = page.field("Filter")
    field.send_keys("-1")
    page.wait("Boolean(window.release)")
    field.send_keys("7")
    page.see("1 of ")
    page.evaluate("window.release()")
    page.refresh()
    page.see("late-17", "td")
    assert page.evaluate("document.querySelectorAll('tbody tr').length") == 1


def percent(page: Page, api: Api) -> None:
    """A hand-typed URL may contain a literal `%`."""
    api.ask("PUT", f"queues/%2F/{quote('100%')}", {})
    page.show("queues/%2F/100%")
    page.see("100%", "h1")
    page.tab("Consumers")
    page.see("This queue has no consumers.")


def phone(page: Page, api: Api) -> None:
    """On a phone the navigation stays visible, names stay on one line, and nothing overflows."""
    api.put("queues/%2F/customer-notifications", {})
    states.publish(api, "customer-notifications", "m" * 500)
    page.emulate(PHONE)
    for route in ("overview", "queues/%2F/customer-notifications?tab=messages", "queues"):
        page.show(route)
        assert page.evaluate("document.documentElement.scrollWidth") <= PHONE[0], route
    page.evaluate("scrollTo(0, 1000)")
    assert page.evaluate("document.getElementById('nav').getBoundingClientRect().top") > 0
    page.show("queues?name=customer")
    assert page.evaluate("document.querySelector('td a').getClientRects().length") == 1
    page.open("Users")
    page.emulate(DESKTOP)


def users_and_policies(page: Page, _api: Api) -> None:
    """Add a user with permissions, and a policy."""
    page.open("Users")
    page.press("Add user")
    page.fill(Username="ann", Password="secret", Tags="monitoring")
    page.press("Add user")
    page.see("This user cannot access any virtual host.")
    page.press("Add permissions")
    page.confirm("Read regex", "Save")
    page.see(".*", "td")
    page.open("Policies")
    page.press("Add policy")
    page.fill(Name="short", Pattern="^short")
    page.add_option("max-length", "-5")
    page.press("Save")
    page.see("max-length", ".option .error")
    page.fill(**{"max-length": "5"})
    page.save("Policy short")
    page.see("max-length: 5", "td")


def administration(page: Page, _api: Api) -> None:
    """Manage a virtual host, a limit and an exchange, and import definitions."""
    page.open("Virtual hosts")
    page.press("Add virtual host")
    page.fill(Name="tenant")
    page.press("Add virtual host")
    page.see("tenant", "td")
    page.open("Limits")
    page.press("Set limit")
    page.fill(Virtual_host="tenant", Value="7")
    page.press("Save")
    page.see("max-connections\t7", "tr")
    page.press("Remove")
    page.confirm('Remove the max-connections limit for "tenant"?', "Remove")
    page.see("No virtual host limits.")
    page.open("Exchanges")
    page.press("Add exchange")
    page.fill(Name="events")
    page.press("Add exchange")
    page.see("events", "h1")
    page.press("Publish")
    page.confirm("Routing key", "Publish")
    page.see("The message was not routed", ".error")
    page.press("Cancel")
    page.press("Delete")
    page.confirm('Delete the exchange "events" and its bindings?', "Delete")
    page.see("Exchange deleted.")
    page.open("Definitions")
    with NamedTemporaryFile("w", suffix=".yaml") as file:
        file.write("vhosts:\n  - name: imported\n")
        file.flush()
        page.press("Import definitions")
        page.field("Definitions file").send_keys(file.name)
        page.save("Virtual host imported", "Import")
        page.see("Definitions imported.")
    page.open("Feature flags")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    *(log_in, queue_and_messages, findings, partial_findings, selected_virtual_host),
    *(pause_and_resume, keyboard, clients, delete_selected),
    *(errors, changed_password, refresh_keeps_state, back_button, late_responses, percent, phone),
    *(users_and_policies, administration),
    *editing.SCENARIOS,
    *large.SCENARIOS,
    *states.SCENARIOS,
    *search.SCENARIOS,
    *links.SCENARIOS,
    *streams.SCENARIOS,
    *history.SCENARIOS,
    *plans.SCENARIOS,
    *topology.SCENARIOS,
    *users.SCENARIOS,
    *outcomes.SCENARIOS,
    layout.nothing_is_clipped,
)


def run(page: Page, api: Api, pattern: str = "") -> None:
    """Log in, and run the scenarios whose `module.name` matches a regular expression. Raise
    AssertionError if one fails or the browser logs an error.
    """
    for scenario in SCENARIOS:
        name = f"{scenario.__module__.rpartition('.')[2]}.{scenario.__name__}"
        if scenario is not log_in and not re.search(pattern, name):
            continue
        print(f"web UI: {scenario.__name__.replace('_', ' ')}", flush=True)
        scenario(page, api)
    check_console(page)


def check_console(page: Page) -> None:
    """Raise AssertionError if the browser has logged an error."""
    problems = [line for line in page.browser.get_log("browser") if line["level"] == "SEVERE"]
    # The browser also logs the requests that the scenarios expect to fail.
    problems = [line for line in problems if "Failed to load resource" not in line["message"]]
    assert not problems, problems
