"""Large messages and long lists cause a bounded amount of work in the browser and the broker."""

import gzip
import json
from base64 import b64encode
from collections.abc import Callable
from typing import Final

from interop.management.api import Api
from interop.management.browser import Page

SHOWN_BYTES: Final = 50_000
PREVIEW: Final = """
const [message, done] = arguments;
import("./lib/payload.js").then(async ({ preview }) => done((await preview(message)).text));
"""
WATCH: Final = """(() => {
  const [realFetch, realUrl] = [fetch, URL.createObjectURL];
  window.requests = [];
  window.fetch = (url, how) => (requests.push(url), realFetch(url, how));
  const keep = (text) => { window.saved = text; };
  URL.createObjectURL = (blob) => (blob.text().then(keep), realUrl(blob));
})()"""


def preview(page: Page, body: bytes) -> str:
    """Return the text that the UI shows for a message body."""
    message = {
        "payload": b64encode(body[:SHOWN_BYTES]).decode(),
        "payload_encoding": "base64",
        "payload_bytes": len(body),
    }
    return str(page.browser.execute_async_script(PREVIEW, message))


def previews(page: Page, _api: Api) -> None:
    """A preview is not much larger than the part of the message that was read."""
    assert preview(page, gzip.compress(b"x" * 40_000_000)) == "x" * SHOWN_BYTES
    assert preview(page, gzip.compress(b"y" * 30_000)) == "y" * 30_000
    deep = b"[" * 1000 + b",".join([b"0"] * 23_000) + b"]" * 1000
    assert preview(page, deep) == deep.decode()
    cut = json.dumps({"body": json.dumps([""] * 20_000)})
    assert preview(page, cut.encode()) == cut[:SHOWN_BYTES]
    document = {"2": [], "1": [1.0, 2**63, {}, 'a,"[b]":'], "c": {"d": None}}
    assert preview(page, json.dumps(document).encode()) == json.dumps(document, indent=2)


def csv_export(page: Page, api: Api) -> None:
    """A CSV export has all pages of the filtered list in order, and takes one request."""
    names = [f"sheet-{number:03}" for number in range(600)]
    api.ask("PUT", "vhosts/sheets", {})
    queues = [{"name": name, "vhost": "sheets"} for name in (*names, "other")]
    api.ask("POST", "definitions", {"queues": queues})
    page.show("queues?vhost=sheets&name=sheet&sort=name&down=1")
    page.see("sheet-599", "td")
    page.evaluate(WATCH)
    page.browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "deny"})
    page.press("Export CSV")
    page.wait("Boolean(window.saved)")
    header, *lines = page.evaluate("saved").split("\r\n")
    assert header.startswith('"Name","Virtual host","Type","State"')
    assert [line.split(",")[:2] for line in lines] == [[f'"{n}"', '"sheets"'] for n in names[::-1]]
    # Ignore the requests that refresh the visible page.
    requests = [url for url in page.evaluate("requests") if "page=1&page_size=50&" not in url]
    assert len([url for url in requests if "queues/" in url]) == 1, requests
    api.ask("DELETE", "vhosts/sheets")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (previews, csv_export)
