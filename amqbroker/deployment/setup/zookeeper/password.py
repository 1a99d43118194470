"""Transfers a cluster's znodes to its new ZooKeeper password.

That needs the old password and a quorum, which exists only once most machines have the new keys.
Each machine therefore keeps its old login in a file until it has seen the transfer succeed.
"""

import asyncio
from pathlib import Path
from typing import Final

from amqbroker.config import Cluster, Listener
from amqbroker.deployment.setup.files import read_if_present, write_file
from amqbroker.deployment.setup.installation.peers import ANSWER_TIMEOUT_S
from amqbroker.server.cluster.credentials import load_credentials
from amqbroker.server.cluster.zookeeper import GUARD_ZNODE_NAME, ZooKeeperSettings
from amqbroker.server.cluster.zookeeper_session import Session

# ZooKeeper's error codes.
_NO_NODE: Final = -101
_NO_AUTH: Final = -102


def remember(file: Path, login: str) -> None:
    write_file(file, f"{read_if_present(file) or ''}{login}\n")


def transfer(file: Path, cluster: Cluster) -> str:
    """Withdraw the access of the logins in `file`, and delete it. Return why that fails, or ""."""
    cause = ""
    for server in cluster.zookeeper.hosts:
        try:
            attempt = _transfer(server, cluster, file.read_text().splitlines())
            asyncio.run(asyncio.wait_for(attempt, ANSWER_TIMEOUT_S))
        except Exception as error:  # kazoo, TLS and timeouts share no base class.
            cause = str(error) or type(error).__name__
        else:
            file.unlink()
            return ""
    return f"ZooKeeper has not accepted the new password ({cause})"


def _identity(login: str) -> object:
    user, _, password = login.partition(":")
    return ZooKeeperSettings("", "", user, password).acl[0].id


async def _transfer(server: Listener, cluster: Cluster, logins: list[str]) -> None:
    tls, settings = load_credentials(cluster).zookeeper, cluster.zookeeper
    session = Session(server.host, server.host, server.port, (lambda: tls.context) if tls else None)
    client, new = session.client, _identity(f"{settings.user}:{settings.password}")
    former = list(map(_identity, logins))

    async def hand_over(path: str, *harmless: int) -> None:
        try:
            found, _ = await session.wait_for(client.get_acls_async(path))
            wanted = [each._replace(id=new) if each.id in former else each for each in found]
            if wanted != found:
                await session.wait_for(client.set_acls_async(path, wanted))
        except Exception as error:  # Only the server package may import kazoo's exceptions.
            if getattr(error, "code", 0) not in harmless:
                raise

    try:
        await session.connect(f"{settings.user}:{settings.password}")
        for login in logins:
            await session.wait_for(client.add_auth_async("digest", login))
        await hand_over(f"/amqbroker/{cluster.name}", _NO_NODE)
        # After a change of the password by hand, these can belong to an even older one.
        for path in (f"/amqbroker/{cluster.name}/{GUARD_ZNODE_NAME}", "/amqbroker"):
            await hand_over(path, _NO_NODE, _NO_AUTH)
    finally:
        await session.close()
