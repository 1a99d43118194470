"""Applications that a tighter limit on HTTP bodies or on large messages could harm."""

import json

from interop.previous_release.catalog import only_on
from interop.previous_release.clients import MIB, open_channel
from interop.previous_release.deployment import NODE


@only_on(NODE)
def large_documents_over_http(tenant):
    """A script imports many bindings, and publishes a large JSON document with accents."""
    api, vhost = tenant.deployment.api, tenant.vhost
    ends = {"source": "amq.direct", "destination": "reports", "destination_type": "queue"}
    definitions = {
        "queues": [{"name": "reports", "durable": True, "auto_delete": False, "arguments": {}}],
        "bindings": [{**ends, "routing_key": f"k{n}", "arguments": {}} for n in range(2000)],
    }
    api("POST", f"definitions/{vhost}", definitions)
    payload = json.dumps([{"é": [1, 2]}] * (MIB // 8), ensure_ascii=False)
    message = {"properties": {}, "routing_key": "k1999", "payload_encoding": "string"}
    api("POST", f"exchanges/{vhost}/amq.direct/publish", {**message, "payload": payload})
    with open_channel(tenant) as channel:
        body = channel.basic_get("reports", auto_ack=True)[2]
        channel.queue_delete("reports")
    tenant.check("whole documents", int(body == payload.encode()), 1)
