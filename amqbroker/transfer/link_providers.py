"""The list of the kinds of links that the broker runs."""

from typing import Final

from amqbroker.transfer.federation.provider import FederationProvider
from amqbroker.transfer.relay.spec import LinkProvider
from amqbroker.transfer.shovels.provider import ShovelProvider

PROVIDERS: Final[tuple[LinkProvider, ...]] = (ShovelProvider(), FederationProvider())
