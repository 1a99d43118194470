"""An in-memory node whose configuration names no users or virtual hosts."""

from amqbroker.auth.passwords import rabbit_hash
from amqbroker.auth.permissions import EVERYTHING
from amqbroker.config import Config
from amqbroker.management.access import users
from tests.support.node import MemoryNode

# RabbitMQ's PBKDF2 hash of "blue river".
PBKDF2_HASH = "MDEyMzQ1Njc4OWFiY2RlZlbXjmdvyiMa/UlfPclsmIZy8x/0a22eRuZxWwXGuidW"


class DefaultNode(MemoryNode):
    """A node with the default configuration, whose first start creates `guest` and `/`."""

    @staticmethod
    def _config() -> Config:
        return Config()

    def add(self, name: str, *, vhost: str = "/", allowed: str = EVERYTHING) -> None:
        """Add a user with the password `<name>-pw` and `allowed` as all three permissions."""
        users.add_user(self.broker, name, hash_of(f"{name}-pw"))
        users.set_permissions(self.broker, vhost, name, allowed, allowed, allowed)
        self.run()

    def crash(self) -> None:
        """Flush pending writes, then simulate a power failure and restart."""
        self.run()
        self.restart(clean=False)


def hash_of(password: str) -> str:
    """Return a password hash that is cheap to compute."""
    return rabbit_hash(password.encode(), b"salt")
