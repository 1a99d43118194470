"""Control commands for users, permissions, virtual hosts, policies and parameters.

They are named after their `rabbitmqctl` counterparts. A command responds once its change is
durable, and adds a `note` if the configuration file will override the change. The logic is in
management/.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from typing import Any, final

import anyio.to_thread

from amqbroker.auth.passwords import SALT_SIZE, hash_password
from amqbroker.auth.sasl import Credentials
from amqbroker.commands.audit import Subject
from amqbroker.commands.cleanup import wait_for_cleanup, wait_for_deletion
from amqbroker.commands.handlers.lists import add_list_command
from amqbroker.commands.registry import BAD_DATA, Commands, On, Result, Rows
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.encoding import vhost_key
from amqbroker.management import feature_flags, parameters, policies
from amqbroker.management.access import users, vhosts
from amqbroker.management.access.access_listing import ACCESS_LISTINGS, PERMISSION_COLUMNS, Item
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.findings.ignored_policies import (
    DISPLACED_ADVICE,
    IGNORED_ADVICE,
    describe_losses,
    why_displacing,
    why_ignored,
)
from amqbroker.server.auth.checks import authenticate
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced

# A function from management/ that takes the broker and returns the journal position to wait for.
type Change = Callable[..., int]
# A function that returns a note for the operator about the named object, or "".
type Note = Callable[[Broker, str], str]


def _no_note(_broker: Broker, _name: str) -> str:
    return ""


@final
class AccessCommands:
    """The commands for users, permissions, virtual hosts, policies and parameters."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._commands = commands
        for kind in ACCESS_LISTINGS:
            add_list_command(commands, runner, On.NAMED_NODE, kind)
        commands.add(On.NAMED_NODE, self.list_user_permissions)
        commands.add(On.NAMED_NODE, self.list_user_topic_permissions)
        commands.add(On.NAMED_NODE, self.list_user_limits)
        commands.add(On.NAMED_NODE, self.enable_feature_flag)
        commands.add(On.NAMED_NODE, self.authenticate_user)
        commands.add(On.CONTROLLER, self.add_user)
        commands.add(On.CONTROLLER, self.change_password)
        commands.add(On.CONTROLLER, self.set_policy, subject=Subject.POLICY)
        commands.add(On.CONTROLLER, self.set_operator_policy, subject=Subject.POLICY)
        self._add_change_command(users.delete_user, users.config_warning)
        self._add_change_command(users.clear_password, users.config_warning)
        self._add_change_command(users.set_user_tags, users.config_warning)
        self._add_change_command(users.set_user_limits, users.config_warning)
        self._add_change_command(users.clear_user_limits, users.config_warning)
        self._add_change_command(users.set_permissions, users.config_warning)
        self._add_change_command(users.clear_permissions, users.config_warning)
        self._add_change_command(users.set_topic_permissions, users.config_warning)
        self._add_change_command(users.clear_topic_permissions, users.config_warning)
        self._add_change_command(vhosts.add_vhost, vhosts.config_warning, Subject.VHOST)
        self._add_change_command(
            vhosts.update_vhost, vhosts.config_warning, Subject.VHOST, name="update_vhost_metadata"
        )
        self._add_change_command(vhosts.set_vhost_tags, vhosts.config_warning, Subject.VHOST)
        for change in (
            vhosts.enable_vhost_deletion_protection,
            vhosts.disable_vhost_deletion_protection,
        ):
            self._add_change_command(change, subject=Subject.VHOST)
        self._commands.add(On.CONTROLLER, self.delete_vhost, subject=Subject.VHOST)
        self._add_change_command(vhosts.set_vhost_limits, vhosts.config_warning, Subject.VHOST)
        self._add_change_command(vhosts.clear_vhost_limits, vhosts.config_warning, Subject.VHOST)
        self._add_change_command(policies.clear_policy, subject=Subject.POLICY)
        self._add_change_command(policies.clear_operator_policy, subject=Subject.POLICY)
        commands.add(On.CONTROLLER, self.set_parameter, subject=Subject.LINK)
        self._add_change_command(parameters.clear_parameter, subject=Subject.LINK)
        self._add_change_command(parameters.set_global_parameter)
        self._add_change_command(parameters.clear_global_parameter)

    async def list_user_permissions(self, name: str) -> Rows:
        """List the permissions of one user in all virtual hosts."""
        found = users.list_user_permissions(self._runner.node.broker, name)
        return _rows_from_items(("vhost", *PERMISSION_COLUMNS), found)

    async def list_user_topic_permissions(self, name: str) -> Rows:
        """List the topic permissions of one user in all virtual hosts."""
        found = users.list_user_topic_permissions(self._runner.node.broker, name)
        return _rows_from_items(("vhost", "exchange", "write", "read"), found)

    async def list_user_limits(self, user: str = "") -> Rows:
        """List the limits of one user, or of all users who have any."""
        found = users.list_user_limits(self._runner.node.broker, user or None)
        return _rows_from_items(("user", "limits"), found)

    async def enable_feature_flag(self, name: str) -> Result:
        """Check that the feature flag exists. All flags are always enabled."""
        feature_flags.check_feature_flag(name)
        return {}

    def _add_change_command(
        self,
        change: Change,
        note: Note = _no_note,
        subject: Subject | None = None,
        name: str = "",
        since: int = 0,
    ) -> None:
        """Register a management function as a command with the same parameters, except `broker`."""

        @wraps(partial(change, None))
        async def command(**arguments: Any) -> Result:
            return await self._apply_change(partial(change, **arguments), arguments["name"], note)

        self._commands.add(
            On.CONTROLLER, command, name=name or change.__name__, subject=subject, since=since
        )

    async def _apply_change(
        self, change: Callable[[Broker], int], name: str, note: Note = _no_note
    ) -> Result:
        """Apply a change to the named object and wait until it is durable."""
        await self._runner.wait_durable(await self._runner.administer_across_turns(change))
        # A deleted user may have more connections than one turn can close.
        await wait_for_cleanup(self._runner)
        text = note(self._runner.node.broker, name)
        return {"note": text} if text else {}

    async def delete_vhost(self, name: str) -> Result:
        """Delete a virtual host with its connections, contents and permissions."""
        broker = self._runner.node.broker
        vhost = broker.vhosts.get(name)
        self._runner.administer(partial(vhosts.delete_vhost, name=name))
        await wait_for_deletion(
            self._runner, vhost_key(name), lambda: broker.vhosts.get(name) is vhost
        )
        text = vhosts.config_warning(broker, name)
        return {"note": text} if text else {}

    async def add_user(
        self,
        name: str,
        password: str = "",
        password_hash: str = "",
        no_password: bool = False,
        tags: Sequence[str] = (),
    ) -> Result:
        """Create a user with a password, a password hash, or no password."""
        stored = None if no_password else await self._hash_to_store(password, password_hash)
        return await self._apply_change(
            lambda broker: users.add_user(broker, name, stored, tags), name, users.config_warning
        )

    async def change_password(
        self, name: str, password: str = "", password_hash: str = ""
    ) -> Result:
        """Replace a user's password, given as plaintext or as a hash."""
        stored = await self._hash_to_store(password, password_hash)
        return await self._apply_change(
            lambda broker: users.change_password(broker, name, stored), name, users.config_warning
        )

    async def _hash_to_store(self, password: str, stored: str) -> str:
        """Return the hash to store: `stored` if it is given, otherwise a new hash of `password`."""
        if bool(password) == bool(stored):
            text = "either a non-empty password or a password hash is required"
            raise ManagementError(BAD_ARGUMENT, text)
        if stored:
            return stored
        return await anyio.to_thread.run_sync(
            hash_password, password.encode("utf-8", "surrogateescape"), os.urandom(SALT_SIZE)
        )

    async def authenticate_user(self, name: str, password: str) -> Result:
        """Check a user's password. Raises ManagementError if it is wrong."""
        secret = password.encode("utf-8", "surrogateescape")
        authenticators = self._runner.node.broker.authenticators
        user = await authenticate(authenticators, Credentials(name, secret))
        if user is None:
            raise ManagementError(BAD_DATA, f"user '{name}' - invalid credentials")
        # A login with a token ignores the name, but this command must not vouch for it.
        if name and user.name != name:
            raise ManagementError(
                BAD_DATA, f"user '{name}' - the token belongs to user '{user.name}'"
            )
        return {}

    async def set_parameter(
        self,
        vhost: str,
        component: str,
        name: str,
        value: object,
        author: str = "",
    ) -> Result:
        """Create or replace a parameter, whose links have the rights of `author` if it is given."""
        return await self._apply_change(
            lambda broker: parameters.set_parameter(broker, vhost, component, name, value, author),
            name,
        )

    async def set_policy(
        self,
        vhost: str,
        name: str,
        pattern: str,
        definition: Mapping[str, object],
        priority: int = 0,
        apply_to: str = "all",
    ) -> Result:
        """Create or replace a policy."""
        await self._apply_change(
            lambda broker: policies.set_policy(
                broker, vhost, name, pattern, definition, priority, apply_to
            ),
            name,
        )
        return await self._note_losses(vhost, name, is_operator=False)

    async def set_operator_policy(
        self,
        vhost: str,
        name: str,
        pattern: str,
        definition: Mapping[str, object],
        priority: int = 0,
        apply_to: str = "all",
    ) -> Result:
        """Create or replace an operator policy."""
        await self._apply_change(
            lambda broker: policies.set_operator_policy(
                broker, vhost, name, pattern, definition, priority, apply_to
            ),
            name,
        )
        return await self._note_losses(vhost, name, is_operator=True)

    async def _note_losses(self, vhost_name: str, name: str, *, is_operator: bool) -> Result:
        """Return a note about the queues that ignore a policy, or lose another one to it."""
        vhost = self._runner.node.broker.vhosts.get(vhost_name)
        if vhost is None:
            return {}
        known = vhost.operator_policies if is_operator else vhost.policies
        policy = known.by_name.get(name)
        notes = []
        for why, advice in ((why_ignored, IGNORED_ADVICE), (why_displacing, DISPLACED_ADVICE)):
            names: dict[str, list[str]] = {}
            async for queue in paced(list(vhost.queues.values())):
                if policy is not None and (reason := why(known, policy, queue)):
                    names.setdefault(reason, []).append(queue.name)
            if names:
                notes.append(describe_losses(names, advice))
        return {"note": ". ".join(notes)} if notes else {}


def _rows_from_items(columns: tuple[str, ...], found: list[Item]) -> Rows:
    return Rows(list(columns), iter([[item[column] for column in columns] for item in found]))
