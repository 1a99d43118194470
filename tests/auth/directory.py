"""An authentication back end that is implemented outside the package."""

import anyio.lowlevel

from amqbroker.auth.backends import Authenticator
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.permissions import Permissions
from amqbroker.auth.users import User


class Directory(Authenticator):
    """Answers asynchronously, like a remote service. Each user's password is the user's name.

    The password "token:NAME" logs in as NAME whatever the login name, and "crash" raises an error.
    Users have permissions only on names that start with "ext".
    """

    def __init__(self, *names, cached=False):
        self.users = {
            name: User(name, None, ("administrator",), {"/": Permissions("^ext", "^ext", "^ext")})
            for name in names
        }
        self.cached = cached

    def handles(self, credentials):
        return credentials.user in self.users

    def cached_user(self, credentials):
        return self._look_up(credentials) if self.cached else None

    def create_check(self, credentials, connection_id):
        async def request():
            await anyio.lowlevel.checkpoint()
            return self._look_up(credentials)

        return PasswordCheck(connection_id, None, credentials.password, request)

    def complete(self, credentials, check):
        return check.user

    def find_user(self, name):
        return self.users.get(name)

    def _look_up(self, credentials):
        password = credentials.password.decode()
        if password == "crash":
            raise ConnectionError("the service is down")
        if password.startswith("token:"):
            return self.users.get(password.removeprefix("token:"))
        return self.users[password] if password == credentials.user else None
