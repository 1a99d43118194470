"""The web UI finds, counts, pages through and acts on messages."""

from collections.abc import Callable
from typing import Final

from selenium.webdriver.common.keys import Keys

from interop.management.api import Api
from interop.management.browser import Page
from interop.management.states import publish, take, with_delayed


def find_and_delete(page: Page, api: Api) -> None:
    """The header's box finds a task far down a queue, and the result can be deleted."""
    api.put("queues/%2F/searched", {})
    for number in range(60):
        publish(api, "searched", f"row {number}", task=f"kind-{number % 2}", id=f"needle-{number}")
    page.show("queues/%2F/searched?tab=messages")
    page.press("Search, count or select")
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
    page.wait("document.querySelector('#results .empty')")
    page.wait("document.activeElement.id === 'results'")
    page.field("Message filter").send_keys(" row", Keys.ENTER)
    page.wait("location.hash.includes('row') && document.activeElement.id === 'search-q'")
    page.show("events?text=Messages deleted needle-57")
    page.see("1 message · needle-57", "summary")
    page.show("search?q=id:edle-4")
    page.see('Search for "edle-4" anywhere', ".empty a")
    page.evaluate("document.querySelector('.empty a').click()")
    page.wait("document.querySelectorAll('.result').length === 11")
    page.press("Select all shown")
    page.wait("document.querySelectorAll('.select:checked').length === 11")
    assert not page.evaluate("document.querySelector('.for-delayed').checkVisibility()")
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


def move_and_replay(page: Page, api: Api) -> None:
    """One dead letter is moved to another queue, and one returns to the queue where it died."""
    to_parked = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "parked"}
    queues: dict[str, object] = {"failing": to_parked, "parked": {}, "examined": {}}
    for name, arguments in queues.items():
        api.put(f"queues/%2F/{name}", {"arguments": arguments})
    for number in range(3):
        publish(api, "failing", f"letter {number}")
    take(api, "failing", 3, "reject")
    page.show("search?queue=parked")
    page.field("Select message 3").click()
    page.press("Move selected")
    page.fill(Destination_queue="missing")
    page.press("Move")
    page.see("missing", "dialog .error")
    page.fill(Destination_queue="examined")
    page.confirm("Move 1 message", "Move")
    page.see("Moved 1 message.")
    page.wait("document.querySelectorAll('.result').length === 2")
    page.field("Select message 2").click()
    page.press("Replay selected")
    page.confirm("Return 1 message to the original queue?", "Replay")
    page.see("Replayed 1 message.")
    page.wait("document.querySelectorAll('.result').length === 1")
    page.show("events?text=parked")
    page.see("1 message · to failing", "summary")
    for name, body in (("parked", "letter 0"), ("failing", "letter 1"), ("examined", "letter 2")):
        peek = {"count": 9, "ackmode": "ack_requeue_true", "encoding": "auto"}
        found = api.ask("POST", f"queues/%2F/{name}/get", peek).document
        assert [message["payload"] for message in found] == [body], name
        api.ask("DELETE", f"queues/%2F/{name}")


# Makes each search request return one message, and holds all but the first until `release()`.
SLOW_SEARCH: Final = """
    const original = fetch;
    const released = new Promise((resolve) => (window.release = resolve));
    window.searches = 0;
    window.restore = () => (window.fetch = original);
    window.fetch = async (url, options) => {
      if (!String(url).includes("api/search/")) return original(url, options);
      if (++window.searches > 1) await released;
      const body = JSON.stringify({ ...JSON.parse(options.body), count: 1 });
      return original(url, { ...options, body });
    };"""


def stop_and_continue(page: Page, api: Api) -> None:
    """Stop ends a running search. Its results stay, and Next continues where it stopped."""
    api.put("queues/%2F/stopped", {})
    for number in range(5):
        publish(api, "stopped", f"step {number}")
    page.browser.execute_script(SLOW_SEARCH)
    page.show("search?vhost=%2F&queue=stopped")
    page.see("step 0", "summary")
    page.wait("document.querySelector('progress') && searches === 2")
    page.press("Stop")
    page.wait("!document.querySelector('progress')")
    page.evaluate("release()")
    page.see("step 1", "summary")
    assert page.evaluate("searches") == 2
    page.evaluate("void restore()")
    page.press("Next")
    page.see("step 4", "summary")
    page.wait("document.querySelectorAll('.result').length === 3")
    api.ask("DELETE", "queues/%2F/stopped")


def all_virtual_hosts(page: Page, api: Api) -> None:
    """The box pages through all readable virtual hosts, and names those that it has skipped."""
    everything = dict.fromkeys(("configure", "write", "read"), ".*")
    api.put("users/oncall", {"password": "secret", "tags": "monitoring"})
    sizes = {"east": 30, "north": 1, "south": 1, "west": 30}
    for vhost, size in sizes.items():
        api.put(f"vhosts/{vhost}", {})
        api.put(f"permissions/{vhost}/guest", everything)
        api.put(f"queues/{vhost}/wide", {})
        for _ in range(size):
            publish(api, "wide", r'"M\u00fcller"', vhost)
    for vhost, pattern in {"east": ".*", "south": "^$", "west": ".*"}.items():
        api.put(f"permissions/{vhost}/oncall", {**everything, "read": pattern})
    page.press("Log out")
    page.log_in("oncall", "secret")
    page.open("Queues")
    page.see("in which you have no permissions", ".notice")
    page.field("Search messages").send_keys("body:Müller", Keys.ENTER)
    page.wait("document.querySelectorAll('.result').length === 50")
    page.see("north", ".notice")
    page.see("Skipped 1 queue (exclusive, or without read permission): wide in south.", ".notice")
    page.see("Incomplete", ".badge")
    page.press("Next")
    page.field("Select message 60").click()
    page.press("Delete selected")
    page.confirm("Delete 1 message?", "Delete")
    page.see("Deleted 1 message.")
    page.show("search?queue=wide&by=queue")
    page.wait("/east\\s+30\\s+wide\\s+west\\s+29/.test(document.querySelector('tbody')?.innerText)")
    page.show("search?q=nowhere")
    page.see("No matches among the messages that could be examined.")
    page.press("Log out")
    page.log_in()
    page.open("Overview")
    for resource in ("users/oncall", *(f"vhosts/{vhost}" for vhost in sizes)):
        api.ask("DELETE", resource)


def held_message(page: Page, api: Api) -> None:
    """The page says why a held task cannot be selected, and how to cancel it."""
    api.put("queues/%2F/holding", {})
    publish(api, "holding", "[[], {}, {}]", lang="py", task="remind", id="42")
    take(api, "holding", 1)
    page.show("search?queue=holding")
    page.see("Use Celery's revoke", ".notice")
    assert not page.field("Select message 1").is_enabled()
    api.ask("DELETE", "queues/%2F/holding")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    find_and_delete,
    deliver_now,
    move_and_replay,
    stop_and_continue,
    all_virtual_hosts,
    held_message,
)
