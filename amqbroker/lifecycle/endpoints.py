"""The parts of a node that hold certificates, and their atomic reload."""

import logging
import ssl
from typing import Any, NamedTuple

from amqbroker.api.listeners import HttpListeners
from amqbroker.commands.remote_control import RemoteControl
from amqbroker.config import Config
from amqbroker.config.changes import with_https_client_checks
from amqbroker.lifecycle.cluster_service import ClusterService
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.server.cluster.credentials import load_credentials
from amqbroker.server.sockets.listeners import Listeners
from amqbroker.server.tls.certificates import TlsError, mutual_tls
from amqbroker.server.tls.loaded import Certificates

logger = logging.getLogger("amqbroker")


class Endpoints(NamedTuple):
    """A node's listeners, its connections within the cluster, and its login services' CAs."""

    amqp: Listeners
    http: HttpListeners
    control: RemoteControl
    cluster: ClusterService | None
    logins: list[Certificates[ssl.SSLContext]]

    async def bind(self, config: Config) -> None:
        """Bind the addresses without which the node does not start. Raises StartError."""
        await self.amqp.open(config)
        self.amqp.control_listeners = await self.control.open(config)

    def certificates(self) -> list[Certificates[Any]]:
        """Return all loaded certificates."""
        found: list[Certificates[Any] | None] = [*self.logins]
        found += [self.amqp.certificates, self.http.certificates, self.control.certificates]
        if self.cluster is not None:
            found += [self.cluster.access.peers, self.cluster.access.zookeeper]
        return [each for each in found if each is not None and each.files]

    def reload(self, config: Config) -> None:
        """Load all certificates and the cluster's secrets, or none. Raises ManagementError."""
        https = self.http.certificates
        settings = [
            (self.amqp.certificates, config.tls),
            (self.control.certificates, mutual_tls(config.control.tls)),
            *((each, each.tls) for each in self.logins if each.files),
        ]
        if https is not None:
            # Only a restart changes whether HTTPS asks for client certificates.
            settings.append((https, with_https_client_checks(config, https.tls).https()))
        try:
            # A listener that was removed from the file keeps its certificate until the restart.
            loaded = [
                (old, old.load(tls if tls.certificate else None)) for old, tls in settings if old
            ]
            access = self.cluster and load_credentials(config.cluster)
        except TlsError as error:
            logger.error("TLS certificates not reloaded, the old ones stay in use: %s", error)
            raise ManagementError(REFUSED, str(error)) from None
        if self.cluster and access:
            if refusal := self.cluster.reload_refusal(access):
                raise ManagementError(REFUSED, refusal)
            self.cluster.reconfigure(config.cluster, access)
        for old, new in loaded:
            old.adopt(new)
