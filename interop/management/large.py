"""Large messages and long lists cost the browser and the broker a bounded amount of work."""

from __future__ import annotations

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
import("./parts/payload.js").then(async ({ readable }) => done((await readable(message)).text));
"""
WATCH: Final = """(() => {
  const [realFetch, realUrl] = [fetch, URL.createObjectURL];
  window.asked = [];
  window.fetch = (url, how) => (asked.push(url), realFetch(url, how));
  const keep = (text) => { window.saved = text; };
  URL.createObjectURL = (blob) => (blob.text().then(keep), realUrl(blob));
})()"""


def preview(page: Page, body: bytes) -> str:
    """The text that the page shows for a message."""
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


def saved_list(page: Page, api: Api) -> None:
    """A CSV file has all pages of the search in their order, and takes one request."""
    names = [f"sheet-{number:03}" for number in range(600)]
    api.ask("PUT", "vhosts/sheets", {})
    queues = [{"name": name, "vhost": "sheets"} for name in (*names, "other")]
    api.ask("POST", "definitions", {"queues": queues})
    page.show("queues?vhost=sheets&name=sheet&sort=name&down=1")
    page.see("sheet-599", "td")
    page.ask(WATCH)
    page.browser.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "deny"})
    page.press("Save as CSV")
    page.wait("Boolean(window.saved)")
    header, *lines = page.ask("saved").split("\r\n")
    assert header.startswith('"Name","Virtual host","Type","State"')
    assert [line.split(",")[:2] for line in lines] == [[f'"{n}"', '"sheets"'] for n in names[::-1]]
    # The page also refreshes the lines that it shows.
    asked = [url for url in page.ask("asked") if "page=1&page_size=50&" not in url]
    assert len([url for url in asked if "queues/" in url]) == 1, asked
    api.ask("DELETE", "vhosts/sheets")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (previews, saved_list)
