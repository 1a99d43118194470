"""An oslo.messaging RPC server, and a client that alternates between casts and calls."""

import logging
import sys
import time

import oslo_messaging
from count import INTERVAL_S, NODES, TIMEOUT_S, duration_s, numbers, record, sending
from oslo_config import cfg


class Endpoint:
    def handle(self, context, number):
        time.sleep(duration_s(number))
        record("done", number)
        return number


logging.basicConfig()
cfg.CONF([])
hosts = ",".join(f"guest:guest@{node}" for node in NODES)
transport = oslo_messaging.get_rpc_transport(cfg.CONF, f"rabbit://{hosts}/")
target = oslo_messaging.Target(topic="oslo")
if sys.argv[1:] == ["worker"]:
    server = oslo_messaging.get_rpc_server(transport, target(server="worker"), [Endpoint()])
    server.start()
    server.wait()
else:
    client = oslo_messaging.get_rpc_client(transport, target, timeout=TIMEOUT_S)
    for number in numbers():
        with sending(number):
            (client.call if number % 2 else client.cast)({}, "handle", number=number)
        time.sleep(INTERVAL_S)
