"""The web UI shows messages in every state, decodes them, and counts them correctly."""

import json
from collections.abc import Callable
from typing import Final

from selenium.webdriver.common.by import By

from interop.management.api import Api
from interop.management.browser import Page
from interop.management.demo import celery_task

RETRIES: Final = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000}


def publish(api: Api, queue: str, payload: str, vhost: str = "%2F", **headers: object) -> None:
    """Publish a message to a queue."""
    message = {"routing_key": queue, "payload": payload, "payload_encoding": "string"}
    document = {**message, "properties": {"headers": headers}}
    assert api.ask("POST", f"exchanges/{vhost}/amq.default/publish", document).document["routed"]


def take(api: Api, queue: str, count: int, outcome: str = "") -> None:
    """Get messages, and settle them if an outcome is given."""
    request = {"count": count, "ackmode": "manual", "encoding": "auto", "return_after_s": 600}
    messages = api.ask("POST", f"queues/%2F/{queue}/get", request).document
    if outcome:
        tokens = [message["token"] for message in messages]
        api.ask("POST", f"queues/%2F/{queue}/settle", {"tokens": tokens, "outcome": outcome})


def with_delayed(api: Api, queue: str) -> None:
    """Create a queue with three delayed messages and a ready one."""
    api.put(f"queues/%2F/{queue}", {"durable": True, "arguments": RETRIES})
    for _ in range(3):
        publish(api, queue, "failed once")
    take(api, queue, 3, "requeue")
    publish(api, queue, "new")


def delayed_messages(page: Page, api: Api) -> None:
    """Browse delayed messages, and retry them."""
    with_delayed(api, "retried")
    page.show("queues/%2F/retried")
    page.tab("Messages")
    page.tab("Delayed")
    page.see("failed once", "summary")
    page.press("Retry all now")
    page.see("Released 3 messages for retry.")
    page.see("No messages in this state.")
    assert api.ask("GET", "queues/%2F/retried").document["messages_ready"] == 4


def message_counts(page: Page, api: Api) -> None:
    """Purge, delete and move report the same number before and after."""
    for name in ("purged", "deleted", "selected-1", "selected-2", "moved"):
        with_delayed(api, name)
    page.show("queues/%2F/purged")
    page.press("Purge")
    page.confirm("4 messages will be dropped.", "Purge")
    page.see("Purged 4 messages.")
    page.show("queues/%2F/deleted")
    page.press("Delete")
    page.confirm("4 messages will be dropped.", "Delete")
    page.see("Deleted the queue and 4 waiting messages.")
    page.show("queues?name=selected-")
    page.field("Select all").click()
    page.press("Purge selected")
    page.see("Purge 2 queues (selected-1, selected-2)?", "dialog")
    page.confirm("8 messages will be dropped.", "Purge")
    page.see("Purged 8 messages from 2 queues.")
    page.show("queues/%2F/moved")
    page.press("Move or replay")
    page.fill(Destination_queue="purged")
    page.confirm("4 messages will be moved.", "Move")
    page.wait("/purged\\s+Done\\s+4/.test(document.querySelector('tbody')?.innerText)")
    page.show("queues?name=purged")
    page.field("Select purged").click()
    page.press("Move selected")
    page.fill(Destination_queue="moved")
    page.press("Move")
    page.see("Moved 4 messages from 1 queue to moved.")


def blocked_groups(page: Page, api: Api) -> None:
    """A blocked group is shown with its key, and so is the message that blocks it."""
    api.put("queues/%2F/grouped", {"durable": True, "arguments": {"x-group-header": "customer"}})
    for number in range(3):
        publish(api, "grouped", f"order {number}", customer="<b>ann</b>")
    take(api, "grouped", 3)
    page.show("queues/%2F/grouped?tab=messages&state=blocked")
    page.see("<b>ann</b>\t2", "tr")
    page.tab("Unacknowledged")
    page.see("order 0", "summary")
    page.see("Group: <b>ann</b>", "summary")
    page.see("Age", "th")
    page.press("Delete")
    page.confirm("3 messages will be dropped, including 1 in flight.", "Delete")
    page.see("Deleted the queue and 2 waiting messages.")


def dead_celery_task(page: Page, api: Api) -> None:
    """A dead-lettered task shows its name, ID, arguments and history, and can be replayed."""
    dead_letter = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "mail.dead"}
    api.put("queues/%2F/mail", {"arguments": dead_letter})
    api.put("queues/%2F/mail.dead", {})
    body, properties = celery_task("mail.send", [42], {"to": "ann"})
    publish(api, "mail", body, **properties["headers"])
    take(api, "mail", 1, "reject")
    page.show("queues/%2F/mail.dead?tab=messages")
    page.see("mail.send42, {'to': 'ann'}", "summary")
    page.browser.find_element(By.CSS_SELECTOR, ".message summary").click()
    page.see(properties["headers"]["id"], "dd")
    page.see("Rejected in mail", ".history")
    # Polling updates the counts, but leaves the message that is being read in place.
    publish(api, "mail.dead", "later")
    page.see("2", ".tabs [aria-current]")
    page.see("Rejected in mail", ".history")
    assert page.evaluate("document.querySelectorAll('.message').length") == 1
    page.press("Move or replay")
    page.confirm("Leave empty to replay", "Move")
    page.see("Done", "td")
    assert api.ask("GET", "queues/%2F/mail").document["messages_ready"] == 1


def requeued_celery_task(page: Page, api: Api) -> None:
    """A requeued task shows the broker's delivery count beside Celery's retries."""
    api.put("queues/%2F/flaky", {"durable": True, "arguments": {"x-delivery-limit": 5}})
    body, properties = celery_task("mail.send", [], {})
    publish(api, "flaky", body, **properties["headers"])
    for _ in range(2):
        take(api, "flaky", 1, "requeue")
    page.show("queues/%2F/flaky?tab=messages")
    page.browser.find_element(By.CSS_SELECTOR, ".message summary").click()
    page.wait("/Celery retries\\s+0\\s+Broker delivery count\\s+2/.test(document.body.innerText)")


def filtered_replay(page: Page, api: Api) -> None:
    """A replay can be limited to one original queue and to header values."""
    dead_letter = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "shared.dead"}
    api.put("queues/%2F/shared.dead", {})
    for name in ("east", "west"):
        api.put(f"queues/%2F/{name}", {"arguments": dead_letter})
        for task in ("fixed", "poison"):
            publish(api, name, "m", task=task)
        take(api, name, 2, "reject")
    page.show("queues/%2F/shared.dead")
    page.press("Move or replay")
    page.fill(Only_dead_letters_from_queue="east", Only_messages_with_headers="task: fixed")
    page.confirm("1 dead letter will be replayed.", "Move")
    page.see("Done", "td")
    for name, ready in {"east": 1, "west": 0, "shared.dead": 3}.items():
        assert api.ask("GET", f"queues/%2F/{name}").document["messages_ready"] == ready, name


def replay_without_a_queue(page: Page, api: Api) -> None:
    """The count and the result of a replay say that the dead letters' queue is gone."""
    dead_letter = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orphans"}
    api.put("queues/%2F/orphans", {})
    api.put("queues/%2F/retired", {"arguments": dead_letter})
    for _ in range(5):
        publish(api, "retired", "m")
    take(api, "retired", 5, "reject")
    page.show("queues/%2F/orphans")
    api.ask("DELETE", "queues/%2F/retired")
    page.press("Move or replay")
    page.confirm(
        "0 dead letters will be replayed. 5 dead letters will stay, because the original queue is "
        "gone ('retired').",
        "Move",
    )
    page.see("5 dead letters were not moved, because the original queue is gone ('retired')", "td")
    page.see("Incomplete", "td")


def trend_label(page: Page, api: Api) -> None:
    """A sparkline's label gives the minimum, the maximum and the current value."""
    api.put("queues/%2F/flat", {})
    page.show("queues?name=flat")
    page.wait("document.querySelector('.sparkline')?.ariaLabel.endsWith('min 0, max 0, now 0')")


def unusual_messages(page: Page, api: Api) -> None:
    """Celery's protocol 1 is decoded, and headers of unexpected types are shown as they are."""
    api.put("queues/%2F/unusual", {})
    publish(api, "unusual", json.dumps({"task": "old.add", "id": "1", "args": [1, 2]}))
    for death in ("text", [None], [{"queue": "q", "reason": "constructor", "time": 2**52}]):
        publish(api, "unusual", "null", task=5, id={}, **{"x-death": death})
    page.show("queues/%2F/unusual?tab=messages")
    page.see("old.add1,2", "summary")
    page.evaluate("document.querySelectorAll('.message').forEach((row) => (row.open = true))")
    page.see("[null]", "dd")
    page.see("constructor in q", ".history")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    delayed_messages,
    message_counts,
    blocked_groups,
    dead_celery_task,
    requeued_celery_task,
    filtered_replay,
    replay_without_a_queue,
    trend_label,
    unusual_messages,
)
