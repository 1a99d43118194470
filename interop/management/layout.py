"""No view of the web UI is wider than the window, and no table hides a column."""

from typing import Final

import pika

from interop.management.api import Api, path
from interop.management.browser import DESKTOP, PHONE, Page
from interop.management.demo import celery_task
from interop.management.states import RETRIES

# Names of the length that Celery generates.
QUEUE: Final = "celery@worker-7d9f8c6b5-x2k4p.celery.pidbox"
CLIENT: Final = "celery@worker-7d9f8c6b5-x2k4p.production.svc.cluster.local"
VHOST: Final = "shop-production"

CLIPPED: Final = """[document.documentElement, ...document.querySelectorAll("main .table")]
    .filter((each) => each.scrollWidth > each.clientWidth + 1)
    .map((each) => `${each.ariaLabel ?? "page"} by ${each.scrollWidth - each.clientWidth} px`)"""
SIDEBAR: Final = "[...document.querySelectorAll('#nav a')].map((each) => each.hash.slice(2))"
TABS: Final = "[...document.querySelectorAll('main nav a')].map((each) => each.hash.slice(2))"


def _furnish(api: Api) -> pika.BlockingConnection:
    """Create rows for every table, and return the connection of a consumer."""
    api.put(f"vhosts/{VHOST}", {})
    api.put(f"permissions/{VHOST}/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
    api.put(f"queues/{VHOST}/{path(QUEUE)}", {"durable": True, "arguments": RETRIES})
    api.put(f"queues/{VHOST}/audit", {"durable": True, "arguments": {"x-queue-type": "stream"}})
    api.put(f"queues/{VHOST}/audit/offsets/billing-reconciliation", {"offset": 0})
    definition = {"max-length": 1_000_000, "dead-letter-exchange": "shop.dead-letters"}
    api.put(f"policies/{VHOST}/celery-limits", {"pattern": "^celery@", "definition": definition})
    api.put(f"vhost-limits/{VHOST}/max-queues", {"value": 1000})
    local = f"amqp:///{VHOST}"
    shovel = {"src-uri": local, "src-queue": "missing", "src-predeclared": True, "dest-uri": local}
    api.put(f"parameters/shovel/{VHOST}/orders-to-the-warehouse", {"value": shovel})
    listeners = api.ask("GET", "overview").document["listeners"]
    port = next(each["port"] for each in listeners if each["protocol"] == "amqp")
    parameters = pika.ConnectionParameters("127.0.0.1", port, VHOST, heartbeat=0)
    parameters.client_properties = {"connection_name": CLIENT}
    connection = pika.BlockingConnection(parameters)
    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_bind(QUEUE, "amq.topic", "shop.orders.europe.#")
    for number in range(3):
        body, properties = celery_task("shop.tasks.process_order", [number], {})
        channel.basic_publish("", QUEUE, body, pika.BasicProperties(**properties))
    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(QUEUE, lambda *_: None)
    return connection


def _clipped(page: Page, route: str) -> list[str]:
    found = []
    for size in (PHONE, DESKTOP):
        page.emulate(size)
        found += [f"{route} at {size[0]} px: {each}" for each in page.evaluate(CLIPPED)]
    return found


def nothing_is_clipped(page: Page, api: Api) -> None:
    """Measure every view of the sidebar, the pages of single objects, and all their tabs."""
    with _furnish(api):
        connection = api.ask("GET", f"vhosts/{VHOST}/connections").document[0]["name"]
        routes = [
            *page.evaluate(SIDEBAR),
            *(path("queues", VHOST, QUEUE), f"queues/{VHOST}/audit", "users/guest"),
            *(f"exchanges/{VHOST}/amq.topic", f"policies/{VHOST}/celery-limits"),
            *(path("connections", connection), f"search?vhost={VHOST}"),
            f"search?vhost={VHOST}&by=queue",
        ]
        clipped = []
        # The list grows by the tabs of each view.
        for route in routes:
            page.show(route)
            clipped += _clipped(page, route)
            routes += [tab for tab in page.evaluate(TABS) if tab not in routes]
    api.ask("DELETE", f"vhosts/{VHOST}")
    assert not clipped, "\n".join(clipped)
