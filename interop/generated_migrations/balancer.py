"""Puts the nodes of a RabbitMQ cluster behind one address, with HAProxy."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from interop.links.servers import Server
from interop.management.api import Api
from interop.rabbitmq_comparison.brokers import Node
from tests.support.polling import wait_until
from tests.support.ports import free_port
from tests.support.program import Program
from tests.support.sockets import answers


@contextmanager
def balanced(nodes: list[Server[Node]]) -> Iterator[Server[Node]]:
    """Yield a server whose AMQP and HTTP connections reach the nodes in turn."""
    amqp_port, http_port = free_port(), free_port()
    lines = ["global", "maxconn 400", "defaults", "mode tcp", "balance roundrobin"]
    lines += [f"timeout {each} 1h" for each in ("connect", "client", "server")]
    for port, targets in (
        (amqp_port, [node.address.port for node in nodes]),
        (http_port, [node.process.http_port for node in nodes]),
    ):
        lines += [f"listen port{port}", f"bind 127.0.0.1:{port}"]
        lines += [f"server node{target} 127.0.0.1:{target}" for target in targets]
    with TemporaryDirectory(prefix="balancer-") as directory:
        file = Path(directory, "haproxy.cfg")
        file.write_text("\n".join([*lines, ""]))
        with closing(Program(["haproxy", "-f", str(file)])) as haproxy:
            haproxy.start()
            wait_until(lambda: answers(amqp_port), "HAProxy listens")
            address = nodes[0].address.at("127.0.0.1", amqp_port)
            yield Server(address, Api(http_port), nodes[0].process)
