"""An authentication back end that is implemented outside the package."""

import anyio.lowlevel

from amqbroker.auth.backends import Authenticator
from amqbroker.auth.grants import Grants
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.users import external_user


class PrefixGrants(Grants):
    """Allows the names and routing keys that start with a prefix, in the virtual host "/"."""

    def __init__(self, prefix):
        self.prefix = prefix

    def may_access_vhost(self, vhost):
        return vhost == "/"

    def has_permission(self, permission, kind, name, vhost):
        return vhost == "/" and name.startswith(self.prefix)

    def has_topic_permission(self, permission, exchange, key, vhost):
        return key.startswith(self.prefix)

    def encode(self):
        return self.prefix


class Directory(Authenticator):
    """Answers asynchronously, like a remote service. Each user's password is the user's name.

    The password "token:NAME" logs in as NAME whatever the login name, and "crash" raises an error.
    Users have permissions only on names that start with "ext".
    """

    def __init__(self, *names, cached=False):
        self.names = names
        self.cached = cached

    def handles(self, credentials):
        return credentials.user in self.names

    def cached_user(self, credentials):
        return self._look_up(credentials) if self.cached else None

    def create_check(self, credentials, connection_id):
        async def request():
            await anyio.lowlevel.checkpoint()
            return self._look_up(credentials)

        return PasswordCheck(connection_id, None, credentials.password, request)

    def complete(self, credentials, check):
        return check.user

    def decode_grants(self, name, tags, encoded):
        return PrefixGrants(encoded)

    def _look_up(self, credentials):
        password = credentials.password.decode()
        if password == "crash":
            raise ConnectionError("the service is down")
        name = password.removeprefix("token:")
        if name not in self.names or password not in (credentials.user, f"token:{name}"):
            return None
        return external_user(name, ("administrator",), PrefixGrants("ext"))
