"""The permissions of an external user, which the user's back end decides.

An internal user's permissions are regular expressions that the broker stores. An external user has
a `Grants` object instead, and `User` delegates every check to that object.
"""

from mypy_extensions import mypyc_attr


@mypyc_attr(allow_interpreted_subclasses=True)
class Grants:
    """The interface of an external user's permissions.

    The core calls these methods, so they must not block or do I/O.
    """

    def may_access_vhost(self, vhost: str) -> bool:
        """Return whether the user may open the virtual host."""
        raise NotImplementedError

    def has_permission(self, permission: str, kind: str, name: str, vhost: str) -> bool:
        """Return whether the user has CONFIGURE, WRITE or READ access to a queue or an exchange.

        The default exchange is passed as `amq.default`.
        """
        raise NotImplementedError

    def has_topic_permission(self, permission: str, exchange: str, key: str, vhost: str) -> bool:
        """Return whether the user may WRITE this routing key or READ this binding key."""
        raise NotImplementedError

    def encode(self) -> str:
        """Return the state from which `Authenticator.decode_grants` rebuilds this object.

        The result is sent to other nodes and may be stored, so it must not contain a secret.
        """
        raise NotImplementedError
