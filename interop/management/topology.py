"""The web UI changes exactly the queue, exchange or binding that the user has chosen."""

import json
from collections.abc import Callable
from datetime import UTC, datetime
from decimal import Decimal
from typing import Final

from selenium.webdriver.common.by import By
from selenium.webdriver.support.select import Select

from interop.management.api import Api, path
from interop.management.browser import Page


def dot_names(page: Page, api: Api) -> None:
    """The names `.` and `..`, which a browser removes from a path, address their own objects."""
    names = (".", "..", "=.", "contents")
    for name in names:
        api.fill(name, 1)
    page.show("queues?sort=name")
    page.field("Select .").click()
    page.press("Purge selected")
    page.confirm("1 message will be dropped.", "Purge")
    page.see("Purged 1 message from 1 queue.")
    assert [api.ready(name) for name in names] == [0, 1, 1, 1]
    api.ask("POST", "bindings/%2F/e/amq.topic/q/..", {"routing_key": "."})
    page.show("queues/%2F/..?tab=bindings")
    page.press("Remove")
    page.confirm('with the key "."?', "Remove")
    page.see("Binding removed.")
    assert len(api.ask("GET", "queues/%2F/../bindings").document) == 1
    for name in names:
        page.show(path("queues", "/", name))
        page.press("Delete")
        page.confirm(f'Delete the queue "{name}"?', "Delete")
        page.see("Queues", "h1")
        assert api.ask("GET", path("queues", "/", name)).status == 404


def similar_bindings(page: Page, api: Api) -> None:
    """Each binding is removed by its own button, and the confirmation describes it."""
    api.fill("bound", 0)
    keys = ("#", "%23", "a b", "a%20b", "", "~")
    odd = {"at": datetime(2020, 1, 1, tzinfo=UTC), "cost": Decimal("1.5"), "raw": b"\xff"}
    with api.connect() as connection:
        channel = connection.channel()
        for key in keys:
            channel.queue_bind("bound", "amq.topic", key)
        for arguments in (odd, {"n": 1}, {"n": "1"}):
            channel.queue_bind("bound", "amq.topic", "with", arguments)
    page.show("queues/%2F/bound?tab=bindings")
    page.see('n: "1"', "td")
    page.see("n: 1", "td")
    for cell in ("code='#'", "code='a b'", "code='\"\"'", "contains(., 'cost')"):
        row = f"//tr[td[{cell}]]"
        page.browser.find_element(By.XPATH, f"{row}//button").click()
        page.confirm("to the queue bound, with the key", "Remove")
        page.wait(f"!document.evaluate({json.dumps(row)}, document).iterateNext()")
    left = api.ask("GET", "bindings/%2F/e/amq.topic/q/bound").document
    assert sorted(each["routing_key"] for each in left) == ["%23", "a%20b", "with", "with", "~"]
    api.ask("DELETE", "queues/%2F/bound")


def exchange_to_exchange(page: Page, api: Api) -> None:
    """An internal exchange is added and bound in both directions."""
    page.show("exchanges")
    page.press("Add exchange")
    page.fill(Name="inner")
    page.field("Internal").click()
    page.field("Auto-delete").click()
    page.press("Add exchange")
    page.see("Internal", ".badge")
    page.see("Auto-delete", ".badge")
    page.press("Add incoming binding")
    page.fill(Source_exchange="amq.topic", Routing_key="in")
    page.press("Add binding")
    page.see("amq.topic", "[aria-label='Incoming bindings']")
    page.press("Add binding")
    Select(page.field("Destination type")).select_by_visible_text("Exchange")
    page.fill(Destination="amq.fanout")
    page.press("Add binding")
    page.see("exchange", "[aria-label=Bindings] .badge")
    (binding,) = api.ask("GET", "exchanges/%2F/inner/bindings/source").document
    assert (binding["destination"], binding["destination_type"]) == ("amq.fanout", "exchange")
    api.ask("DELETE", "exchanges/%2F/inner")


def quorum_priorities(page: Page, api: Api) -> None:
    """A quorum queue shows the priorities that it has without an argument."""
    api.fill("ranked", 0, **{"x-queue-type": "quorum"})
    page.show("queues/%2F/ranked")
    page.see("Priority", ".title .badge")


def unusable_names(page: Page, _api: Api) -> None:
    """A name of spaces is refused, and a limit names the virtual host that is missing."""
    page.show("queues")
    page.press("Add queue")
    page.fill(Name="  ")
    assert not page.evaluate("document.querySelector('dialog form').checkValidity()")
    page.show("limits")
    page.press("Set limit")
    page.fill(Virtual_host="nowhere", Value="1")
    page.press("Save")
    page.see("there is no virtual host 'nowhere'", ".field .error")
    page.press("Cancel")


SCENARIOS: Final[tuple[Callable[[Page, Api], None], ...]] = (
    dot_names,
    similar_bindings,
    exchange_to_exchange,
    quorum_priorities,
    unusable_names,
)
