"""The limits that a link inherits from its author, the user who set its parameter.

The link of an internal administrator has no author and no limits. Any other link

- has the author's permissions at a local end, unless the URI logs in as another user;
- connects only to the addresses in `links.allowed`. Otherwise the author could log in as `guest`
  through `amqp://localhost`, and reach any host that the broker can reach;
- reads no files.

The last two limits do not apply to an external user with the administrator tag.
"""

from ipaddress import ip_address
from typing import final, override

from amqbroker.auth.backends import Authenticator
from amqbroker.auth.grants import Grants
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import (
    ADMINISTRATOR,
    IMPERSONATOR,
    LINK_USER,
    User,
    external_user,
    parse_qualified_name,
)
from amqbroker.config.addresses import is_allowed_address
from amqbroker.core.broker import Broker
from amqbroker.text.redaction import HIDDEN
from amqbroker.transfer.relay.spec import InvalidLinkError
from amqbroker.transfer.relay.uris import Uri


def check_uri(broker: Broker, uri: Uri, author: str) -> None:
    """Raise `InvalidLinkError` if a link by this author could not use the URI.

    A host name passes, because only the I/O layer can resolve it. The addresses and the author's
    permissions are checked again at every connection.
    """
    if HIDDEN in (uri.password, uri.tls and uri.tls.key_password):
        raise InvalidLinkError(f"the password for {uri} is {HIDDEN}: enter the real password")
    if uri.is_local:
        user = None if logs_in(uri, author) else local_user(broker, uri, author)
        if user is not None and not user.may_access_vhost(uri.vhost):
            raise InvalidLinkError(f'user "{user.name}" may not connect to vhost "{uri.vhost}"')
    elif not is_administrator(author):
        if uri.files():
            raise InvalidLinkError(f"only administrators may name files in the URI {uri}")
        allowed = broker.config.links.allowed
        if not allowed or (
            _is_ip_address(uri.host) and not is_allowed_address(allowed, uri.host, uri.port)
        ):
            raise InvalidLinkError(f"only administrators may use {uri}: it is not in links.allowed")


def is_administrator(author: str) -> bool:
    """Return whether the author's links may name any host and file."""
    return not author or ADMINISTRATOR in parse_qualified_name(author)[2]


def is_same_user(author: str, other: str) -> bool:
    """Return whether two authors are the same user, even if their grants differ."""
    return author != "" and parse_qualified_name(author)[:2] == parse_qualified_name(other)[:2]


def logs_in(uri: Uri, author: str) -> bool:
    """Return whether a local end must log in with the URI's password.

    As in RabbitMQ, an administrator may name a user without giving the password.
    """
    return uri.user is not None and (uri.password is not None or bool(author))


def local_user(broker: Broker, uri: Uri, author: str) -> User:
    """Return the user of a local end that does not log in, or raise `InvalidLinkError`."""
    if author:
        name, user = parse_qualified_name(author)[1], broker.authenticators.find_user(author)
    elif uri.user is not None:
        name, user = uri.user, broker.users.get(uri.user)
    else:
        return _link_user()
    if user is None:
        raise InvalidLinkError(f'the link runs as user "{name}", who does not exist')
    return user


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _link_user() -> User:
    user = external_user(LINK_USER, (IMPERSONATOR,), _Unrestricted())
    user.source = LINK_USER
    return user


@final
class _Unrestricted(Grants):
    """Every permission in every virtual host."""

    @override
    def may_access_vhost(self, vhost: str) -> bool:
        return True

    @override
    def has_permission(self, permission: str, kind: str, name: str, vhost: str) -> bool:
        return True

    @override
    def has_topic_permission(self, permission: str, exchange: str, key: str, vhost: str) -> bool:
        return True

    @override
    def encode(self) -> str:
        return ""


@final
class LinkAuthenticator(Authenticator):
    """The back end through which other nodes find the links' user. Nobody can log in with it."""

    @override
    def accepts_logins(self) -> bool:
        return False

    @override
    def handles(self, credentials: Credentials) -> bool:
        return False

    @override
    def decode_grants(self, name: str, tags: tuple[str, ...], encoded: str) -> Grants:
        return _Unrestricted()
