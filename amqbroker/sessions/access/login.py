"""The state of a connection's login."""

from typing import final

from amqbroker.auth.sasl import Credentials


@final
class Login:
    """How a client reached the broker, and how long its credentials are valid."""

    __slots__ = ("expires_at", "load_balancer", "pending")

    def __init__(self) -> None:
        # The credentials that are being checked. The client's commands wait meanwhile.
        self.pending: Credentials | None = None
        # The expiry time of the certificate or token used to log in; 0 for other logins.
        self.expires_at = 0.0
        # The address that sent the client's PROXY header, if any.
        self.load_balancer = ""
