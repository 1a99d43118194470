"""The web UI reports what has happened, no more and no less."""

import gzip
import json
from collections.abc import Callable
from typing import Final

import pika
from selenium.webdriver.common.by import By

from interop.management.api import Api
from interop.management.browser import WAIT_S, Page
from interop.management.states import publish, take

LOSE_PUBLISH_RESPONSE: Final = """async (url, options, real) => {
  const response = await real(url, options);
  if (url.includes("/publish")) throw new TypeError("lost");
  return response;
}"""
WATCH_DOWNLOAD: Final = """
  const real = URL.createObjectURL;
  window.downloaded = null;
  URL.createObjectURL = (blob) => {
    URL.createObjectURL = real;
    const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
    blob.arrayBuffer().then((data) => (window.downloaded = decoder.decode(data)));
    return real(blob);
  };"""


def download(page: Page, label: str) -> str:
    """Press a button, and return the text of the file that it offers."""
    page.browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "deny"})
    page.browser.execute_script(WATCH_DOWNLOAD)
    page.press(label)
    page.wait("Boolean(downloaded)")
    return str(page.evaluate("downloaded"))


def partial_failure(page: Page, api: Api) -> None:
    """If an action fails for one queue, the page shows the rest, the error and a fresh list."""
    for name in ("part-1", "part-2"):
        api.fill(name, 1)
    page.show("search?vhost=%2F&q=body:part-")
    page.wait("document.querySelectorAll('.result').length === 2")
    page.press("Select all shown")
    page.press("Delete selected")
    api.ask("DELETE", "queues/%2F/part-2")
    page.confirm("Delete 2 messages?", "Delete")
    page.see("Deleted 1 message.", "#status-toast")
    page.see("part-2: ", "#error-toast")
    page.see("No messages match.")


def published_twice(page: Page, api: Api) -> None:
    """Publishing reports a duplicate and a lost response, and keeps header values as typed."""
    api.fill("once", 0, **{"x-message-deduplication": True})
    headers = "x-deduplication-header: a\nversion: 1.10\nhash: 12e3\nratio: 1.5\ncount: 3"
    page.show("queues/%2F/once")
    page.press("Publish")
    page.fill(Headers="CC: other")
    page.press("Publish")
    page.see("must be a list of routing keys", ".field .error")
    page.fill(Headers=headers)
    with page.intercepting(LOSE_PUBLISH_RESPONSE):
        page.press("Publish")
        page.see("the outcome is unknown", ".error")
    page.press("Publish")
    page.see("Dropped as a duplicate", ".error")
    page.press("Cancel")
    peek = {"count": 9, "ackmode": "ack_requeue_true", "encoding": "auto"}
    (message,) = api.ask("POST", "queues/%2F/once/get", peek).document
    wanted = {"version": "1.10", "hash": "12e3", "ratio": 1.5, "count": 3}
    assert wanted.items() <= message["properties"]["headers"].items()


def unexamined_messages(page: Page, api: Api) -> None:
    """A search is incomplete if it skips an undeclared gzip body or an exclusive queue."""
    api.fill("zipped", 0)
    with api.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("private", exclusive=True)
        for name in ("zipped", "private"):
            channel.basic_publish("", name, gzip.compress(b"haystack " * 50))
        page.show("search?queue=zipped&q=haystack")
        page.see("compressed bodies were not examined", ".notice")
        page.see("Incomplete", ".badge")
        page.show("search?q=haystack")
        page.see("(exclusive, or without read permission): private", ".notice")
        page.show("queues/%2F/private?tab=messages")
        page.see("This queue is exclusive")
    api.ask("DELETE", "queues/%2F/zipped")


def close_reason(page: Page, api: Api) -> None:
    """The client receives a reason that is not ASCII."""
    reason = "We\u2019re upgrading \u2013 back in Köln soon"
    client = api.connect(name="patient")
    page.show("connections")
    page.browser.find_element(By.LINK_TEXT, "patient").click()
    page.press("Close connection")
    page.fill(Reason=reason)
    page.press("Close connection")
    received = ""
    try:
        client.sleep(WAIT_S)
    except pika.exceptions.ConnectionClosedByBroker as error:
        received = error.reply_text
    assert received == f"CONNECTION_FORCED - {reason}"
    page.see("Connection closed.")


def emptied_page(page: Page, api: Api) -> None:
    """Deleting the last page leads to the one before it, and a filter clears "Select all"."""
    api.put("vhosts/paged", {})
    queues = [{"name": f"paged-{number:02}"} for number in range(53)]
    api.ask("POST", "definitions/paged", {"queues": queues})
    page.show("queues?vhost=paged&page=2")
    page.field("Select all").click()
    page.press("Delete selected")
    page.confirm("Delete 3 queues", "Delete")
    page.see("paged-00", "td")
    assert "page=" not in page.evaluate("location.hash")
    page.fill(Filter="paged-0")
    page.see("10 of 50")
    page.field("Select all").click()
    page.fill(Filter="paged-1")
    page.see("paged-19", "td")
    assert not page.field("Select all").is_selected()
    page.show("queues")
    api.ask("DELETE", "vhosts/paged")


def equal_queues(page: Page, api: Api) -> None:
    """Equal queues have the same state, although the findings list only some of them."""
    names = [f"alike-{number:02}" for number in range(30)]
    api.put("vhosts/alike", {})
    api.ask("POST", "definitions/alike", {"queues": [{"name": name} for name in names]})
    for name in names:
        publish(api, name, "m", "alike")
    page.show("queues?vhost=alike")
    page.see("No consumers", "td")
    assert page.text("tbody").count("No consumers") == len(names)
    page.show("queues")
    api.ask("DELETE", "vhosts/alike")


def purged_elsewhere(page: Page, api: Api) -> None:
    """A poll marks the listed messages as out of date, and removes them if none is left."""
    api.fill("shrinking", 2)
    page.show("queues/%2F/shrinking?tab=messages")
    page.see("shrinking 1", "summary")
    poll = "dispatchEvent(new Event('redraw'))"
    take(api, "shrinking", 1, "ack")
    page.evaluate(poll)
    page.see("Some of these messages have left", ".notice")
    api.ask("DELETE", "queues/%2F/shrinking/contents")
    page.evaluate(poll)
    page.see("No messages in this state.")


def exports(page: Page, api: Api) -> None:
    """An export has what the page shows, and definitions cover the selected virtual host."""
    api.put("vhosts/exported", {})
    api.fill("only", 0, "exported")
    with api.connect("exported", "Müller's worker") as connection:
        connection.channel().basic_consume("only", lambda *_: None)
        page.show("consumers?vhost=exported")
        text = download(page, "Export CSV")
    assert text.startswith('\ufeff"Queue","Client"'), text
    assert '"Manual"' in text, text
    assert "Müller's worker" in text, text
    page.show("definitions?vhost=exported")
    page.see("passwords of shovels and upstreams in clear text.")
    document = json.loads(download(page, "Export definitions"))
    assert [each["name"] for each in document["queues"]] == ["only"]
    assert "users" not in document
    page.show("queues")
    api.ask("DELETE", "vhosts/exported")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    partial_failure,
    published_twice,
    unexamined_messages,
    close_reason,
    emptied_page,
    equal_queues,
    purged_elsewhere,
    exports,
)
