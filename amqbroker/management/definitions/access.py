"""Imports virtual hosts, users, permissions, parameters and policies.

Existing objects are updated to match the document. An invalid pattern does not fail the import: a
permission with such a pattern allows nothing, and a policy is skipped.

Source: RabbitMQ's `rabbit_definitions`, `add_vhost`, `add_permission`, `add_parameter` and
`add_policy`, and `rabbit_auth_backend_internal:put_user`.
"""

from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from typing import Any, Final, final

from amqbroker.auth.passwords import (
    RABBIT_PREFIX,
    hashing_algorithm,
    is_known_algorithm,
    names_algorithm,
    rabbit_hash,
    verify,
)
from amqbroker.config.hashes import check_hash, is_argon2, is_slow, stored_hash
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import policy_changes
from amqbroker.core.names import queue_resource
from amqbroker.core.older_nodes import first_unsupported_feature
from amqbroker.core.vhost import VirtualHost
from amqbroker.management import parameters
from amqbroker.management.access import users, vhosts
from amqbroker.management.access.limits import check_limits_supported, checked_limits
from amqbroker.management.definitions.export import (
    AUTHOR_FIELD,
    NATIVE_HASH_FIELD,
    PAUSED_FIELD,
)
from amqbroker.management.definitions.fields import OTHER_KEYS
from amqbroker.management.definitions.losses import RETENTION_OPTIONS
from amqbroker.management.definitions.plan import NO_QUEUE_TYPE, ImportPlan
from amqbroker.management.definitions.policy_targets import (
    OPERATOR_POLICY,
    TYPE_OF_TARGET,
    as_in_rabbitmq,
    copy_name,
    rabbitmq_targets,
)
from amqbroker.management.definitions.reader import EntryReader, Item
from amqbroker.management.errors import ManagementError
from amqbroker.management.lookup import check_tags, find_vhost
from amqbroker.management.policies import clear_policy
from amqbroker.management.policy_settings import (
    INTEGER_MAX,
    definition_error,
    has_effect,
    is_only_for_user_policies,
)
from amqbroker.queue_options import ALL_TYPES, CLASSIC, OPERATOR_POLICY_KEYS, POLICY_KEYS
from amqbroker.queues.rules.arguments import MISSPELLING_SIMILARITY
from amqbroker.queues.rules.policies import ALL, APPLY_TO, EXCHANGES, Policies, Policy
from amqbroker.queues.states import held_count
from amqbroker.queues.types import type_named
from amqbroker.rabbitmq_versions import NEWEST_VERSION
from amqbroker.releases import PROTECTION_FIELD
from amqbroker.text.patterns import Pattern, PatternError
from amqbroker.text.spelling import did_you_mean

SALT_SIZE: Final = 4
_NO_VERSION: Final = "the file has no rabbit_version"
# Bounds the pause of one step. A larger import first sets the policies of the highest priority.
POLICIES_PER_STEP: Final = 256
_VHOST_METADATA: Final = ("description", "tags", "default_queue_type", PROTECTION_FIELD)


@final
class AccessChecker:
    """Validates and plans the import of all sections except exchanges, queues and bindings."""

    def __init__(self, plan: ImportPlan, at_start: bool) -> None:
        self._is_at_start = at_start
        self._plan = plan
        self._broker = plan.broker
        self._policies: dict[tuple[str, bool, str], tuple[EntryReader, Policy]] = {}
        # The virtual hosts for which the document sets limits.
        self.vhosts_with_limits: dict[str, bool] = {}
        # For each policy, its unsupported keys that affect message retention. Indexed by (virtual
        # host, is operator policy), then by policy name.
        self._unsupported_policy_keys: dict[tuple[str, bool], dict[str, str]] = {}
        # The policies that only RabbitMQ applies to a queue type, by (virtual host, is operator
        # policy, type).
        self._passed_over: dict[tuple[str, bool, str], list[Policy]] = {}
        # The targets in RabbitMQ of the policies that reach more queues here, by (virtual host, is
        # operator policy, name).
        self._wider: dict[tuple[str, bool, str], list[str]] = {}
        # The new policies that are narrowed, as stated, by (virtual host, is operator policy).
        self._narrowed: dict[tuple[str, bool], list[tuple[EntryReader, Policy]]] = {}

    def check_vhost(self, reader: EntryReader) -> None:
        """Validate a virtual host and plan its import."""
        plan, name = self._plan, reader.text("name")
        for key, value in reader.table("metadata", {}).items():
            if key in _VHOST_METADATA:
                reader.item.setdefault(key, value)
            else:
                plan.add_unknown(reader, f"metadata.{key} is unknown", "; skipped")
        description, tags = reader.text("description", ""), reader.string_list("tags")
        kind = reader.text("default_queue_type", NO_QUEUE_TYPE)
        if kind not in (*ALL_TYPES, NO_QUEUE_TYPE):
            plan.add_unknown(
                reader, f"default queue type '{kind}' is not supported", "; using classic"
            )
            kind = CLASSIC
        limits = reader.pairs("limits")
        _run_validator(reader, "description", vhosts.check_description, description)
        _run_validator(reader, "tags", check_tags, tags)
        _run_validator(reader, "limits", checked_limits, "limits", limits, vhosts.LIMITS)
        _run_validator(reader, "limits", check_limits_supported, self._broker, limits)
        note = vhosts.config_warning(self._broker, name)
        if note and self._is_at_start:
            note = f"vhost '{name}' is also in the configuration; this file takes precedence"
        if note:
            plan.add_note(reader, note)
        planned = plan.vhost(name) or plan.add_vhost(name)
        # An existing virtual host keeps its default queue type unless the document sets one.
        requested = None if kind == NO_QUEUE_TYPE else kind
        planned.default_queue_type = requested or planned.default_queue_type
        step = partial(_put_vhost, self._broker, name, description, tags, requested)
        plan.add_step(reader, partial(step, self._read_protection(reader)))
        if limits:
            self.vhosts_with_limits[name] = True
            plan.add_step(reader, partial(vhosts.set_vhost_limits, self._broker, name, limits))

    def _read_protection(self, reader: EntryReader) -> bool | None:
        """Return whether to protect a virtual host from deletion, or None to leave it as it is."""
        return reader.flag(PROTECTION_FIELD, False) if PROTECTION_FIELD in reader.item else None

    # Users.

    def check_user(self, reader: EntryReader) -> None:
        """Validate a user and plan its import."""
        name = reader.text("name")
        stored = self._password_hash(reader, name)
        tags = reader.string_list("tags")
        limits = reader.pairs("limits")
        _run_validator(reader, "tags", check_tags, tags)
        _run_validator(reader, "limits", checked_limits, "limits", limits, users.LIMITS)
        _run_validator(reader, "limits", check_limits_supported, self._broker, limits)
        self._plan.users[name] = True
        note = users.config_warning(self._broker, name)
        if note and self._is_at_start:
            note = (
                f"user '{name}' is also in the configuration, whose values take precedence unless "
                "they are empty: to withdraw all tags or a permission, edit this file too"
            )
        if note:
            self._plan.add_note(reader, note)
        existing = self._broker.users.get(name)
        # Every export has this field, so an empty one may merely be older than the limits.
        if reader.item.get("limits") == {} and existing is not None and users.limits_of(existing):
            self._plan.add_note(reader, "the user keeps its limits: to remove one, set it to -1")
        self._plan.add_step(reader, partial(_put_user, self._broker, name, stored, tags, limits))

    def _password_hash(self, reader: EntryReader, name: str) -> str | None:
        """Return the password hash to store, or None if the user has no password."""
        has_standard_field = reader.item.get("password") or reader.item.get("password_hash")
        if NATIVE_HASH_FIELD in reader.item and not has_standard_field:
            stored = reader.text(NATIVE_HASH_FIELD)
            if not is_argon2(stored):
                reader.add_error(NATIVE_HASH_FIELD, "must start with $argon2id$")
                return None
            return self._checked_hash(reader, NATIVE_HASH_FIELD, stored, None)
        password = reader.text("password", "")
        current = self._broker.users.password_hash(name)
        stored = stored_hash(reader.text("password_hash", ""))
        # A password may be added to an exported entry.
        if password and stored not in ("", current):
            reader.add_error("password", "cannot be combined with password_hash")
        if password:
            # Keep the current hash if it matches the password, because a new salt would look like a
            # password change. A slow hash cannot be verified here, so it is always replaced.
            if current and not is_slow(current) and verify(current, password.encode()):
                return current
            # The file holds the password in plain text, so a slow hash would protect nothing.
            return rabbit_hash(password.encode(), self._broker.random.randbytes(SALT_SIZE))
        if not stored:
            return None
        return self._checked_hash(reader, "password_hash", stored, current)

    def _checked_hash(
        self, reader: EntryReader, key: str, stored: str, current: str | None
    ) -> str | None:
        algorithm = reader.text("hashing_algorithm", "")
        # In a handwritten file, an unknown name is more likely a mistake than a plugin's module.
        is_known = is_argon2(stored) or is_known_algorithm(algorithm)
        if self._plan.is_foreign_export and not is_known:
            outcome = "keeps its password" if current else "has no password"
            self._plan.add_note(reader, f"the user {outcome}: its hashing algorithm is unknown")
            return current
        try:
            check_hash(stored)
        except ValueError as error:
            reader.add_error(key, str(error))
            return None
        _run_validator(reader, key, users.check_hash_supported, self._broker, stored)
        found = hashing_algorithm(stored)
        if not is_argon2(stored) and not names_algorithm(algorithm, stored):
            known = algorithm.startswith(RABBIT_PREFIX)
            text = f"the hash uses {found}, not {algorithm}"
            reader.add_error("hashing_algorithm", text if known else "unknown hashing algorithm")
        return stored

    def check_permissions(self, reader: EntryReader) -> None:
        """Validate a user's permissions in a virtual host and plan their import."""
        user, vhost = self._read_user_name(reader), self._plan.vhost_of(reader)
        patterns = [
            self._read_pattern(reader, key, user, vhost) for key in ("configure", "write", "read")
        ]
        self._plan.add_step(
            reader, partial(users.set_permissions, self._broker, vhost, user, *patterns)
        )

    def check_topic_permissions(self, reader: EntryReader) -> None:
        """Validate a user's topic permissions for an exchange and plan their import."""
        user, vhost = self._read_user_name(reader), self._plan.vhost_of(reader)
        exchange = reader.text("exchange")
        patterns = [self._read_pattern(reader, key, user, vhost) for key in ("write", "read")]
        self._plan.add_step(
            reader,
            partial(users.set_topic_permissions, self._broker, vhost, user, exchange, *patterns),
        )

    def _read_user_name(self, reader: EntryReader) -> str:
        name = reader.text("user")
        if name not in self._plan.users and (name or reader.item.get("user") == ""):
            reader.add_error("user", f"there is no user '{name}'")
        return name

    def _read_pattern(self, reader: EntryReader, key: str, user: str, vhost: str) -> str:
        """Read a permission pattern. An invalid pattern is replaced by "", which allows nothing."""
        text = reader.text(key)
        try:
            Pattern(text)
        except PatternError as error:
            problem = f"invalid regular expression: {error}"
            self._plan.add_defect(reader, problem, before=f"{key} allows nothing: ")
            topics = (
                f" on topics of '{reader.text('exchange')}'" if "exchange" in reader.item else ""
            )
            resource = f"user '{user}' in vhost '{vhost}'"
            self._plan.losses.add(resource, f"{key}{topics} allows nothing")
            return ""
        return text

    # Parameters and policies.

    def check_parameter(self, reader: EntryReader) -> None:
        """Validate a runtime parameter, which may hold an operator policy or vhost limits."""
        plan = self._plan
        vhost, component = plan.vhost_of(reader), reader.text("component")
        name = reader.text("name")
        if component == OPERATOR_POLICY:
            inner = EntryReader(reader.item.get("value"), f"{reader.path}.value", plan.problems)
            if inner.is_table:
                plan.check_keys(inner, OTHER_KEYS["policies"], ("name", "vhost"))
                inner.item["name"] = name
                self._check_any_policy(inner, reader, vhost, True)
        elif component == parameters.VHOST_LIMITS:
            limits = reader.pairs("value")
            self.vhosts_with_limits[vhost] = True
            _run_validator(reader, "value", checked_limits, "value", limits, vhosts.LIMITS)
            _run_validator(reader, "value", check_limits_supported, self._broker, limits)
            plan.add_step(reader, partial(vhosts.set_vhost_limits, self._broker, vhost, limits))
        elif component in parameters.COMPONENTS and plan.skips_links:
            plan.add_note(reader, f"{component} '{name}' is skipped: see definitions.import_links")
        elif component in parameters.COMPONENTS:
            value = reader.value("value")
            _run_validator(reader, "value", parameters.encode_value, value)
            reason = parameters.why_link_cannot_run(self._broker, vhost, component, name, value)
            author = reader.text(AUTHOR_FIELD, "")
            paused = reader.flag(PAUSED_FIELD, False) or plan.pauses_links
            outcome = f"{component} '{name}' is stored but paused: "
            if reason and paused:
                plan.add_note(reader, outcome + reason)
            elif reason:
                plan.add_defect(reader, reason, before=outcome)
            if plan.copied_vhost and not (paused or reason):
                paused = True
                plan.add_note(
                    reader,
                    f"{component} '{name}' has the same source as in vhost '{plan.copied_vhost}', "
                    "so it is paused if it is new or changed: check it, then resume it on the "
                    "Links page or with resume_link",
                )
            setter = partial(parameters.import_parameter, paused=paused, author=author)
            plan.add_step(reader, partial(setter, self._broker, vhost, component, name, value))
        else:
            plan.add_unknown(
                reader, f"component '{component}' is unknown", f"; '{name}' is skipped"
            )

    def check_global_parameter(self, reader: EntryReader) -> None:
        """Validate a global parameter and plan its import."""
        name, value = reader.text("name"), reader.value("value")
        _run_validator(reader, "value", parameters.encode_value, value)
        setter = parameters.set_global_parameter
        self._plan.add_step(reader, partial(setter, self._broker, name, value))

    def check_policy(self, reader: EntryReader) -> None:
        """Validate a policy and plan its import."""
        self._check_any_policy(reader, reader, self._plan.vhost_of(reader), False)

    def _check_any_policy(
        self, reader: EntryReader, entry: EntryReader, vhost: str, operator: bool
    ) -> None:
        name, pattern = reader.text("name"), reader.text("pattern")
        definition = dict(reader.pairs("definition"))
        priority = reader.number("priority", 0)
        if abs(priority) > INTEGER_MAX:
            reader.add_error("priority", "must be a 64-bit integer")
        apply_to = reader.text("apply-to", ALL)
        if apply_to not in APPLY_TO:
            reader.add_error("apply-to", f"must be one of {', '.join(APPLY_TO)}")
        unsupported = self._check_definition(reader, vhost, name, definition, operator)
        try:
            Pattern(pattern)
        except PatternError as error:
            problem = f"invalid regular expression: {error}"
            self._plan.add_defect(reader, problem, before=f"policy '{name}' is skipped: ")
            unsupported = [key for key in definition if key in RETENTION_OPTIONS]
            if unsupported:
                resource = f"policy '{name}' in vhost '{vhost}'"
                self._plan.losses.add(resource, f"skipped, including its {', '.join(unsupported)}")
            return
        planned = self._plan.vhost(vhost)
        keys = self._unsupported_policy_keys.setdefault((vhost, operator), {})
        stated = Policy(name, pattern, apply_to, priority, definition)
        for each in self._policies_for(reader, vhost, operator, stated):
            policy = Policy(each["name"], pattern, each["apply-to"], priority, each["definition"])
            if planned is not None:
                (planned.operator_policies if operator else planned.policies).put(policy)
            keys[policy.name] = ", ".join(unsupported)
            if (version := self._plan.rabbitmq_version) is not None:
                for kind in map(TYPE_OF_TARGET.__getitem__, rabbitmq_targets(each, version)):
                    if not policy.known_keys <= type_named(kind).policy_keys:
                        self._passed_over.setdefault((vhost, operator, kind), []).append(policy)
            self._policies[vhost, operator, policy.name] = entry, policy

    def add_policy_steps(self) -> None:
        """Plan the policies that were checked since the last call, the highest priority first.

        The first step of a batch sets all of its policies, so that no queue gets a mix of old and
        new limits.
        """
        batches: dict[tuple[str, bool], _PolicyBatch] = {}
        ranked = sorted(self._policies.items(), key=lambda each: -each[1][1].priority)
        for (vhost, operator, _), (entry, policy) in ranked:
            batch = batches.get((vhost, operator))
            if batch is None or len(batch.policies) == POLICIES_PER_STEP:
                batch = batches[vhost, operator] = _PolicyBatch(self._broker, vhost, operator)
            batch.policies.append(policy)
            self._plan.add_step(entry, batch.put)
            if not operator and self._is_rabbitmqs() and not self._plan.is_own_export:
                self._remove_outdated_copy(entry, vhost, policy.name)
        self._policies.clear()

    def _remove_outdated_copy(self, entry: EntryReader, vhost: str, name: str) -> None:
        """Remove the copy that an earlier import made for exchanges. It would hide their policy."""
        stored = _policies_of(self._broker.vhosts.get(vhost), False).by_name
        original, copy = stored.get(name), stored.get(copy_name(name, EXCHANGES))
        if original is None or copy is None or (vhost, False, copy.name) in self._policies:
            return
        shared = attrgetter("pattern", "priority", "definition")
        if shared(copy) == shared(original):
            self._plan.add_note(entry, f"its copy '{copy.name}' is outdated, and is removed")
            self._plan.add_step(entry, partial(clear_policy, self._broker, vhost, copy.name))

    def _policies_for(
        self, reader: EntryReader, vhost: str, operator: bool, policy: Policy
    ) -> list[dict[str, Any]]:
        """Return the policies that give an entry the effect that it has where it comes from.

        An existing policy is never narrowed: its queues would fall to another one's limits.
        """
        plan, name = self._plan, policy.name
        stated = {"name": name, "apply-to": policy.apply_to, "definition": policy.definition}
        found = as_in_rabbitmq(stated, plan.rabbitmq_version or NEWEST_VERSION)
        if plan.is_own_export or found == [stated]:
            return [stated]
        targets = [each["apply-to"] for each in found]
        text = f"RabbitMQ applies policy '{name}' to {' and '.join(targets) or 'nothing'}"
        text += ", because of its keys"
        stored = _policies_of(self._broker.vhosts.get(vhost), operator).by_name.get(name)
        is_stored = stored is not None and stored.apply_to not in targets
        if is_stored or not self._is_rabbitmqs():
            reason = "it already exists with a wider apply-to" if is_stored else _NO_VERSION
            plan.add_note(reader, f"{text}, but amqbroker does not, as {reason}: set its apply-to")
            if found:
                self._wider[vhost, operator, name] = targets
            return [stated]
        if stored is None:
            self._narrowed.setdefault((vhost, operator), []).append((reader, policy))
        names = " and ".join(f"'{each['name']}'" for each in found)
        plan.add_note(
            reader, f"{text}; " + (f"imported likewise, as {names}" if found else "skipped")
        )
        return found

    def _is_rabbitmqs(self) -> bool:
        is_stated = self._is_at_start and self._broker.config.definitions.from_rabbitmq
        return is_stated or self._plan.rabbitmq_version is not None

    def _check_definition(
        self, reader: EntryReader, vhost: str, name: str, definition: Item, operator: bool
    ) -> list[str]:
        """Add a note for each policy key that has no effect.

        Return the unsupported keys that affect message retention. Unknown keys stay in the
        definition, because dropping them could let another policy apply instead.
        """
        unsupported: list[str] = []
        known: Item = {}
        in_cluster = self._broker.config.cluster.name != ""
        host = self._broker.vhosts.get(vhost)
        stored = host and (host.operator_policies if operator else host.policies).by_name.get(name)
        for key, value in list(definition.items()):
            if key in (OPERATOR_POLICY_KEYS if operator else POLICY_KEYS):
                known[key] = value
                if not has_effect(key, in_cluster=in_cluster):
                    self._plan.add_note(reader, f"{key} of policy '{name}' has no effect")
                continue
            if is_only_for_user_policies(key):
                self._plan.add_note(reader, f"{key} is not allowed in operator policies; skipped")
                del definition[key]
            else:
                hint = did_you_mean(key, POLICY_KEYS)
                text = f"{key} of policy '{name}' is unknown and has no effect{hint}"
                is_new = not stored or key not in stored.definition
                if is_new and did_you_mean(key, POLICY_KEYS, MISSPELLING_SIMILARITY):
                    self._plan.add_defect(reader, text)
                else:
                    self._plan.add_note(reader, text)
            # x-message-deduplication is the key that RabbitMQ's deduplication plugin uses.
            if key in RETENTION_OPTIONS or key == "x-message-deduplication":
                unsupported.append(key)
        error = definition_error(known, operator) if known or not definition else None
        if error is not None:
            reader.add_error("definition", error.plain_text)
        refused, reason = first_unsupported_feature(self._broker.cluster, known)
        if reason:
            reader.add_error(f"definition.{refused}", reason)
        return unsupported

    def find_losses(self) -> Iterator[None]:
        """Warn about the queues whose policies retain other messages than the document means."""
        yield from self._find_ineffective_keys()
        yield from self._find_exposed_queues()
        yield from self._find_covered_queues()

    def check_narrowed_policies(self) -> Iterator[None]:
        """Refuse to narrow a policy if stored messages would then get another one's limits."""
        for (vhost, operator), narrowed in self._narrowed.items():
            if (existing := self._broker.vhosts.get(vhost)) is None:
                continue
            before = _policies_of(existing, operator)
            after = _policies_of(self._plan.vhost(vhost), operator)
            for queue in list(existing.queues.values()):
                yield None
                if queue.is_served() and held_count(queue) == 0:
                    continue
                old, new = (each.for_queue(queue.name, queue.type) for each in (before, after))
                if new is None or new.known_keys.isdisjoint(RETENTION_OPTIONS):
                    continue
                if old is not None and old.name == new.name:
                    continue
                for reader, policy in narrowed:
                    if policy.precedes(new) and policy.matches_queue(queue.name, queue.type):
                        reader.add_error(
                            "apply-to",
                            f"as in RabbitMQ, the existing {queue_resource(queue.name, vhost)} "
                            f"would get policy '{new.name}' instead, which may delete its "
                            "messages: name one queue type here",
                        )
                        return

    def _find_covered_queues(self) -> Iterator[None]:
        """Find the queues that get the limits of a policy that they pass over in RabbitMQ."""
        for vhost, operator in dict.fromkeys(key[:2] for key in self._wider):
            ranked = _policies_of(self._plan.vhost(vhost), operator)
            for queue, name in self._plan.queues_of(vhost):
                kind = type_named(name)
                policy = ranked.for_queue(queue, kind)
                if policy is not None and not policy.known_keys.isdisjoint(RETENTION_OPTIONS):
                    targets = self._wider.get((vhost, operator, policy.name))
                    if targets is not None and kind.policy_target not in targets:
                        reason = f"it gets policy '{policy.name}', which it does not in RabbitMQ"
                        self._plan.losses.add(queue_resource(queue, vhost), reason)
                yield None

    def _find_exposed_queues(self) -> Iterator[None]:
        """Find the queues that pass over their policy in RabbitMQ, and get another one's limits."""
        for (vhost, operator, kind), passed in self._passed_over.items():
            if (planned := self._plan.vhost(vhost)) is None:
                continue
            ranked = planned.operator_policies if operator else planned.policies
            for queue, each in self._plan.queues_of(vhost):
                policy = ranked.for_queue(queue, type_named(kind)) if each == kind else None
                if policy is not None and not policy.known_keys.isdisjoint(RETENTION_OPTIONS):
                    for other in passed:
                        if other.precedes(policy) and other.matches_name(queue):
                            reason = f"it gets policy '{policy.name}' instead of '{other.name}'"
                            self._plan.losses.add(queue_resource(queue, vhost), reason)
                yield None

    def _find_ineffective_keys(self) -> Iterator[None]:
        for (vhost, operator), policies in self._unsupported_policy_keys.items():
            planned = self._plan.vhost(vhost)
            if planned is None or not any(policies.values()):
                continue
            ranked = planned.operator_policies if operator else planned.policies
            unmatched = {name: unsupported for name, unsupported in policies.items() if unsupported}
            for queue, kind in self._plan.queues_of(vhost):
                policy = ranked.for_queue(queue, type_named(kind))
                unsupported = "" if policy is None else policies.get(policy.name, "")
                if policy is not None and unsupported:
                    unmatched.pop(policy.name, None)
                    reason = f"{unsupported} of policy '{policy.name}' has no effect"
                    self._plan.losses.add(queue_resource(queue, vhost), reason)
                yield None
            for name, unsupported in unmatched.items():
                resource = f"future queues that policy '{name}' in vhost '{vhost}' matches"
                self._plan.losses.add(resource, f"{unsupported} has no effect")


def _policies_of(vhost: VirtualHost | None, operator: bool) -> Policies:
    if vhost is None:
        return Policies()
    return vhost.operator_policies if operator else vhost.policies


def _run_validator(
    reader: EntryReader, key: str, check: Callable[..., object], *values: object
) -> None:
    """Call `check(*values)`, and record any `ManagementError` as an error at the entry's `key`."""
    try:
        check(*values)
    except ManagementError as error:
        reader.add_error(key, error.plain_text)


def _put_vhost(
    broker: Broker,
    name: str,
    description: str,
    tags: list[str],
    kind: str | None,
    is_protected: bool | None,
) -> int:
    position = vhosts.add_vhost(broker, name, description, tags, kind)
    return position if is_protected is None else vhosts.set_protection(broker, name, is_protected)


@final
class _PolicyBatch:
    """Policies of one virtual host that are set together."""

    def __init__(self, broker: Broker, vhost: str, operator: bool) -> None:
        self._broker = broker
        self._vhost = vhost
        self._operator = operator
        self.policies: list[Policy] = []

    def put(self) -> int:
        """Set the policies that remain, and return the journal position to wait for."""
        broker, vhost, position = self._broker, find_vhost(self._broker, self._vhost), 0
        policies, self.policies = self.policies, []
        with policy_changes.as_one_change(broker, [vhost]):
            for policy in policies:
                position = int(policy_changes.set_policy(broker, vhost, policy, self._operator))
        return position


def _put_user(broker: Broker, name: str, stored: str | None, tags: list[str], limits: Item) -> int:
    """Create a user, or update the existing user of that name."""
    user = broker.users.get(name)
    if user is None:
        position = users.add_user(broker, name, stored, tags)
    else:
        if stored != user.password_hash:
            if stored is None:
                users.clear_password(broker, name)
            else:
                users.change_password(broker, name, stored)
        position = users.set_user_tags(broker, name, tags)
    if limits and (changes := users.replacing_limits(user, limits)):
        position = users.set_user_limits(broker, name, changes)
    return position
