"""Keeps a new node without a key out of an encrypted cluster that `install` could not reach."""

import asyncio
from contextlib import suppress

from amqbroker.cluster.membership.coordinator import CoordinatorError
from amqbroker.cluster.membership.register import Register
from amqbroker.commands.address import PROTOCOL_BY_ENCRYPTION
from amqbroker.config import Config
from amqbroker.server.cluster.resolver import split_host
from amqbroker.server.cluster.zookeeper_session import HANDSHAKE_TIMEOUT_S
from amqbroker.server.tls.clients import client_context


async def require_plaintext_cluster(config: Config, register: Register) -> None:
    """Raise CoordinatorError unless another node answers, and none that does is encrypted."""
    nodes = [each for each in register.known_nodes() if each.name != config.cluster.node]
    found = await asyncio.gather(*(_protocol(config, each.address) for each in nodes))
    if PROTOCOL_BY_ENCRYPTION[True] in found:
        cause = "the cluster encrypts its data, and this node would store that in plaintext"
    elif nodes and not any(found):
        cause = "no node answers on its control port, so the cluster may be encrypted"
    else:
        return
    raise CoordinatorError(
        f'{cause}: see "Encrypt a generated cluster" in docs/ENCRYPTION.md, or pass '
        "--without-key to `amqbroker cluster install`"
    )


async def _protocol(config: Config, address: str) -> str | None:
    """Return the protocol that a node's control port selects. All nodes use the same port."""
    context = client_context(trusts_system=False)
    context.check_hostname = False
    context.set_alpn_protocols(PROTOCOL_BY_ENCRYPTION.values())
    for listener in config.control.listeners:
        with suppress(OSError):
            context.load_verify_locations(config.cluster.tls.ca_certificates)
            opening = asyncio.open_connection(split_host(address)[0], listener.port, ssl=context)
            _, writer = await asyncio.wait_for(opening, HANDSHAKE_TIMEOUT_S)
            protocol: str | None = writer.get_extra_info("ssl_object").selected_alpn_protocol()
            writer.transport.abort()
            return protocol
    return None
