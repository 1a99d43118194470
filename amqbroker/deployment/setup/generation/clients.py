"""Renders connection settings with which pika, aio-pika and Celery verify nodes and fail over."""

from json import dumps
from typing import Final

from amqbroker.deployment.setup.generation.plan import SHARED_NAME, Plan

_PIKA: Final = """\
import ssl
from pathlib import Path

import pika
from pika.adapters.utils.connection_workflow import AMQPConnectorException

{common}


def connect():
    \"""Connect to the first node that answers. Call this again after an AMQPConnectionError.\"""
    errors = []
    # pika also accepts a list of nodes, but abandons it at the first failed lookup.
    for address in NODES:
        node = pika.URLParameters(f"amqps://{{LOGIN}}@{{address}}/?socket_timeout=3")
        node.ssl_options = pika.SSLOptions(ssl.create_default_context(cafile=CA), node.host)
        # Unlike a short heartbeat, TCP keepalive does not disturb slow callbacks.
        node.tcp_options = {{"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 1, "TCP_USER_TIMEOUT": 10_000}}
        try:
            return pika.BlockingConnection(node)
        except pika.exceptions.AMQPConnectionError as error:
            errors.append(error)
        except (OSError, AMQPConnectorException) as error:
            errors.append(pika.exceptions.AMQPConnectionError(error))
    raise errors[-1]
"""

_AIO_PIKA: Final = """\
import socket
import ssl
import sys
from itertools import cycle
from pathlib import Path

import aio_pika
from aiormq.connection import TLSTransportFactory
from yarl import URL

{common}
OPTIONS = "reconnect_interval=1&fail_fast=0"


class Keepalive(TLSTransportFactory):
    # Unlike a short heartbeat, TCP keepalive does not disturb a handler that blocks the loop.
    async def create(self, url, **options):
        reader, writer = await super().create(url, **options)
        if sys.platform == "linux":
            tcp = writer.get_extra_info("socket")
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            tcp.setsockopt(socket.SOL_TCP, socket.TCP_KEEPIDLE, 2)
            tcp.setsockopt(socket.SOL_TCP, socket.TCP_KEEPINTVL, 1)
            tcp.setsockopt(socket.SOL_TCP, socket.TCP_USER_TIMEOUT, 10_000)
        return reader, writer


async def connect():
    \"""Return a connection that restores its channels and consumers on another node.\"""
    urls = cycle(URL(f"amqps://{{LOGIN}}@{{node}}/?{{OPTIONS}}") for node in NODES)

    class Failover(aio_pika.RobustConnection):
        # aio-pika knows only one URL, but reads it for each attempt.
        url = property(lambda self: next(urls), lambda self, url: None)

        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            self.kwargs["transport_factory"] = Keepalive()

        def __str__(self):
            return ", ".join(NODES)

    context = ssl.create_default_context(cafile=CA)
    return await aio_pika.connect_robust(ssl_context=context, timeout=3, connection_class=Failover)
"""

_CELERY: Final = """\
import socket
import ssl
import sys
from pathlib import Path

from kombu.transport import TRANSPORT_ALIASES
from kombu.transport.pyamqp import SSLTransport

{common}


class Transport(SSLTransport):
    def establish_connection(self):
        connection = super().establish_connection()
        # py-amqp keeps its connect timeout with TLS, and would repeat a slow publish.
        connection.sock.settimeout(None)
        return connection


broker_url = [f"amqps://{{LOGIN}}@{{node}}//" for node in NODES]
# Celery verifies all nodes against one name. This one is in every node's certificate.
broker_use_ssl = {{"ca_certs": CA, "cert_reqs": ssl.CERT_REQUIRED, "server_hostname": "{name}"}}
TRANSPORT_ALIASES["amqps"] = f"{{__name__}}:Transport"
broker_transport_options = {{"confirm_publish": True, "connect_retries_timeout": 30}}
if sys.platform == "linux":  # notice a dead machine, even while a long task runs
    broker_transport_options["socket_settings"] = {{
        socket.TCP_KEEPIDLE: 2,
        socket.TCP_KEEPINTVL: 1,
        socket.TCP_USER_TIMEOUT: 6000,
    }}
task_acks_late = True
task_acks_on_failure = False
task_reject_on_worker_lost = True
worker_prefetch_multiplier = 1
"""


def trusted_authority(plan: Plan) -> str:
    """Return the CA that clients need, or "" if they use the system's."""
    former = plan.former_authorities[-1] if plan.is_replacing_keys else ""
    return plan.own_authority if plan.own_pair else plan.authority.certificate + former


def client_modules(plan: Plan) -> dict[str, str]:
    """Return Python modules by file name. They hold no secret, but read the file `login`."""
    nodes = plan.entry_points()
    authority = 'str(Path(__file__).with_name("ca.pem"))' if trusted_authority(plan) else "None"
    common = (
        f"NODES = {dumps([node.address(node.ports.amqp) for node in nodes])}\n"
        'LOGIN = Path(__file__).with_name("login").read_text().strip()\n'
        f"CA = {authority}"
    )
    name = plan.load_balancer or (nodes[0].host if plan.own_pair else SHARED_NAME)
    modules = {"pika_settings": _PIKA, "aio_pika_settings": _AIO_PIKA, "celery_settings": _CELERY}
    return {f"{key}.py": text.format(common=common, name=name) for key, text in modules.items()}
