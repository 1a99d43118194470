"""Adds and removes internal users on a running broker, and closes the affected connections."""

from amqbroker.auth.users import INTERNAL, User
from amqbroker.core.broker import Broker


def install_user(broker: Broker, user: User) -> None:
    """Add an internal user, and close the connections of external users with the same name.

    The `user_id` property and the ownership of connections are checked by name, so an external user
    who stayed connected could pose as the new user.
    """
    broker.users.put(user)
    if broker.config.auth.internal_users and broker.authenticators.has_external_backends():
        connection_ids = [
            client.id
            for client in broker.connections.all()
            if client.user.source != INTERNAL and client.user.name == user.name
        ]
        explanation = f"an internal user named '{user.name}' was created"
        broker.cleanup.close_connections(connection_ids, explanation)


def uninstall_user(broker: Broker, name: str, reason: str) -> None:
    """Remove an internal user, if it exists, and close its connections with "user NAME REASON"."""
    user = broker.users.get(name)
    broker.users.remove(name)
    connection_ids = [client.id for client in broker.connections.all() if client.user is user]
    broker.cleanup.close_connections(connection_ids, f"user '{name}' {reason}")
