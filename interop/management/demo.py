"""A three-node cluster under the light load of a small shop, for screenshots of the web UI.

The load covers what the UI must explain: Celery tasks, retries, a stuck group, dead letters, a
paused queue and a queue without consumers.
"""

import json
import math
import random
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final, final

import pika

from amqbroker import testing
from interop.management.api import Api

STEP_S: Final = 0.5
QUORUM: Final = {"x-queue-type": "quorum"}
RETRY: Final = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 20_000}
DEAD_LETTER: Final = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "emails.dead"}
# Queue name: arguments, task name, and peak messages per step.
QUEUES: Final[dict[str, tuple[dict[str, object], str, float]]] = {
    "celery": ({}, "shop.tasks.update_stock", 5),
    "orders": ({**QUORUM, "x-group-header": "customer"}, "shop.tasks.process_order", 3),
    "payments": ({**QUORUM, **RETRY, "x-delivery-limit": 5}, "billing.tasks.charge_card", 2),
    "emails": ({**DEAD_LETTER, "x-message-ttl": 3_600_000}, "mail.tasks.send_receipt", 2),
    "emails.dead": ({}, "", 0),
    "webhooks": ({"x-message-deduplication": True}, "hooks.tasks.deliver", 1.5),
    "exports": ({"x-max-priority": 5}, "reports.tasks.export_csv", 0.3),
    "thumbnails": ({"x-max-length": 10_000}, "media.tasks.resize", 0.5),
}
CONSUMED: Final = ("celery", "orders", "payments", "emails", "webhooks", "exports")
CUSTOMERS: Final = ("acme", "globex", "initech", "umbrella", "hooli", "stark", "wayne", "wonka")
# The worker never acknowledges this customer's first order.
STUCK_CUSTOMER: Final = "initech"


def celery_task(name: str, args: list[object], kwargs: dict[str, object]) -> tuple[str, Any]:
    """Return the body and the properties of a task in Celery's message protocol 2."""
    task_id = str(uuid.uuid4())
    headers = {"lang": "py", "task": name, "id": task_id, "root_id": task_id, "retries": 0}
    headers |= {"eta": None, "argsrepr": repr(tuple(args)), "kwargsrepr": repr(kwargs)}
    headers["origin"] = "gen4121@web-1"
    body = json.dumps([args, kwargs, dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))])
    properties = {"content_type": "application/json", "correlation_id": task_id, "delivery_mode": 2}
    return body, {**properties, "headers": headers}


@final
class Shop:
    """One publisher and one worker, which run until `stopped` is set."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._random = random.Random(1)
        self.stopped = threading.Event()

    def _connect(self, name: str) -> pika.BlockingConnection:
        parameters = pika.URLParameters(self._url)
        parameters.client_properties = {"connection_name": name}
        return pika.BlockingConnection(parameters)

    def publish(self) -> None:
        """Publish tasks at a rate that rises and falls."""
        with self._connect("web-1") as connection:
            channel = connection.channel()
            step, order = 0, 48_200
            while not self.stopped.is_set():
                wave = 0.7 + 0.2 * math.sin(step / 45) + 0.1 * math.sin(step / 13)
                for queue, (_, task, peak) in QUEUES.items():
                    for _ in range(int(peak * wave + self._random.random())):
                        order += 1
                        customer = self._random.choice(CUSTOMERS)
                        body, properties = celery_task(task, [order], {"customer": customer})
                        properties["headers"]["customer"] = customer
                        channel.basic_publish(
                            "shop", queue, body, pika.BasicProperties(**properties)
                        )
                connection.sleep(STEP_S)
                step += 1

    def consume(self) -> None:
        """Acknowledge most tasks, and fail some."""
        with self._connect("celery@worker-1") as connection:
            for queue in CONSUMED:
                channel = connection.channel()
                channel.basic_qos(prefetch_count=16)
                channel.basic_consume(queue, self._handle, consumer_tag=f"worker-1.{queue}")
            while not self.stopped.is_set():
                connection.process_data_events(STEP_S)

    def _handle(self, channel: Any, method: Any, properties: Any, _body: bytes) -> None:
        queue, luck = method.routing_key, self._random.random()
        if queue == "orders" and properties.headers["customer"] == STUCK_CUSTOMER:
            return
        if queue == "payments" and luck < 0.3:
            channel.basic_reject(method.delivery_tag, requeue=True)
        elif queue == "emails" and luck < 0.04:
            channel.basic_reject(method.delivery_tag, requeue=False)
        else:
            channel.basic_ack(method.delivery_tag)


def _declare(api: Api) -> None:
    api.put("cluster-name", {"name": "shop-production"})
    api.put("exchanges/%2F/shop", {"type": "topic", "durable": True})
    for name, (arguments, _, _) in QUEUES.items():
        api.put(f"queues/%2F/{name}", {"durable": True, "arguments": arguments})
        api.ask("POST", f"bindings/%2F/e/shop/q/{name}", {"routing_key": name})
    api.ask("PUT", "queues/%2F/exports/pause")


@contextmanager
def running() -> Iterator[tuple[testing.Cluster, Api]]:
    """Run the cluster and its load; yield the cluster and the API of its first node."""
    management = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    with testing.cluster(nodes=3, management=management) as nodes, ExitStack() as stack:
        api = Api(nodes._nodes[0].wait().http_listeners[0]["port"])
        _declare(api)
        shop = Shop(nodes.urls[0])
        for target in (shop.publish, shop.consume):
            thread = threading.Thread(target=target)
            thread.start()
            stack.callback(thread.join)
        stack.callback(shop.stopped.set)
        yield nodes, api
