"""Handlers for virtual hosts, users, permissions, policies, parameters and limits.

Sources: RabbitMQ's `rabbit_mgmt_wm_vhost`, `_user`, `_permission`, `_policy`, `_parameter` and
`_limit`, and the management plugin's API reference.
"""

import os
from functools import partial
from typing import Final

from amqbroker.api.api import Api, to_api_error
from amqbroker.api.auth import access
from amqbroker.api.http import (
    ApiError,
    Item,
    JsonFields,
    Request,
    Response,
    bad_request,
    created,
    no_content,
    not_found,
)
from amqbroker.api.listings.columns import requested_fields, select_columns
from amqbroker.api.listings.lists import render_completed_list, render_list
from amqbroker.api.listings.samples import (
    add_message_totals,
    queue_length_stats,
    stats,
    sum_series,
    vhost_totals,
)
from amqbroker.auth.passwords import rabbit_hash
from amqbroker.auth.users import INTERNAL, User
from amqbroker.config.hashes import RABBIT_SALT_SIZE, stored_hash
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.access.users import check_user, replacing_limits
from amqbroker.management.definitions.export import user_item
from amqbroker.management.definitions.plan import NO_QUEUE_TYPE
from amqbroker.management.errors import ManagementError
from amqbroker.management.link_passwords import with_stored_passwords
from amqbroker.management.listings.statistics import CHANNEL_COUNTERS
from amqbroker.management.parameters import VHOST_LIMITS, parameter_as_seen_by
from amqbroker.text.redaction import without_secrets

MATCH_ALL_PATTERN: Final = ".*"
LIMITS_PARAMETER_NAME: Final = "limits"


def _created_or_no_content(is_new: bool) -> Response:
    return created() if is_new else no_content()


# Virtual hosts.


def _vhost_definition(vhost: VirtualHost) -> Item:
    metadata = {
        "description": vhost.description,
        "tags": list(vhost.tags),
        "default_queue_type": vhost.default_queue_type,
    }
    return {
        "name": vhost.name,
        **metadata,
        "metadata": metadata,
        "tracing": vhost.is_traced,
        "protected_from_deletion": vhost.is_protected_from_deletion,
    }


async def _with_statistics(api: Api, request: Request, items: list[Item]) -> list[Item]:
    """Add the totals and rates of all nodes to virtual hosts, if the request selects any."""
    selection = requested_fields(request)
    sort = request.query.get("sort", "").partition(".")[0] or "name"
    if not items or (selection is not None and {*selection, sort} <= items[0].keys()):
        return items
    nodes = await api.rows("list_nodes", only_vhosts=[each["name"] for each in items], brief=True)
    return await api.pacer.collect(_add_statistics(each, nodes, request) for each in items)


def _add_statistics(item: Item, nodes: list[Item], request: Request) -> Item:
    name = item["name"]
    item["cluster_state"] = {str(node["name"]): "running" for node in nodes}
    parts = [node["facts"]["vhosts"].get(name) for node in nodes]
    series = sum_series([part for part in parts if part])
    if series:
        totals = vhost_totals((node["facts"] for node in nodes), [name])
        item.update(add_message_totals(queue_length_stats(series, request), totals))
        if any(series[counter][0] for counter in CHANNEL_COUNTERS):
            item["message_stats"] = stats(series, CHANNEL_COUNTERS, request)
    return item


async def vhosts(api: Api, request: Request) -> Response:
    """List the virtual hosts that the user may see."""
    items = await api.pacer.collect(
        _vhost_definition(each) if access.may_see(request.user, each.name) else None
        for each in list(api.broker.vhosts.values())
    )
    complete = partial(_with_statistics, api, request)
    return Response(await render_completed_list(api.pacer, items, request, complete))


async def vhost(api: Api, request: Request) -> Response:
    """Return one virtual host."""
    found = api.broker.vhosts.get(request.path_param("vhost"))
    if found is None or not access.may_see(request.user, found.name):
        raise not_found()
    (item,) = await _with_statistics(api, request, [_vhost_definition(found)])
    return Response(select_columns(item, request))


async def put_vhost(api: Api, request: Request) -> Response:
    """Create or update a virtual host. Its creator is granted full permissions in it."""
    fields, name = request.document(), request.path_param("name")
    is_new, is_traced = name not in api.broker.vhosts, fields.flag("tracing")
    # An export has some fields only in `metadata`. Of a listing's two copies, the outer one counts.
    fields = JsonFields(fields.table("metadata") | fields.data)
    # Older clients spell this field without underscores.
    queue_type = fields.text("default_queue_type") or fields.text("defaultqueuetype")
    await api.run(
        "add_vhost",
        name=name,
        description=fields.text("description") if fields.has("description") else None,
        tags=fields.strings("tags") if fields.has("tags") else None,
        default_queue_type=None if queue_type in ("", NO_QUEUE_TYPE) else queue_type,
    )
    if fields.has("tracing"):
        await api.run("trace_on" if is_traced else "trace_off", vhost=name)
    # An external user's permissions are managed by the authentication back end.
    if is_new and request.user.source == INTERNAL:
        everything = dict.fromkeys(("configure", "write", "read"), MATCH_ALL_PATTERN)
        await api.run("set_permissions", vhost=name, name=request.user.name, **everything)
    return _created_or_no_content(is_new)


async def delete_vhost(api: Api, request: Request) -> Response:
    """Delete a virtual host and everything in it."""
    name = request.path_param("name")
    if name in api.broker.vhosts and api.broker.vhosts[name].is_protected_from_deletion:
        reason = f"Refusing to delete virtual host '{name}' because it is protected from deletion"
        raise ApiError(412, "precondition_failed", reason)
    await api.run("delete_vhost", name=name)
    return no_content()


async def protect_vhost(api: Api, request: Request) -> Response:
    """Protect a virtual host from deletion."""
    await api.run("enable_vhost_deletion_protection", name=request.path_param("name"))
    return no_content()


async def unprotect_vhost(api: Api, request: Request) -> Response:
    """Allow the deletion of a virtual host again."""
    await api.run("disable_vhost_deletion_protection", name=request.path_param("name"))
    return no_content()


# Users.


def _shown_user(user: User) -> Item:
    return user_item(user) | {"has_password": user.password_hash is not None}


def _user_item_or_404(api: Api, name: str) -> Item:
    user = api.broker.users.get(name)
    if user is None:
        raise not_found()
    return _shown_user(user)


async def users(api: Api, request: Request) -> Response:
    """List all users."""
    found = [_shown_user(user) for _, user in sorted(api.broker.users.users.items())]
    return Response(await render_list(api.pacer, found, request))


async def users_without_permissions(api: Api, request: Request) -> Response:
    """List the users who have no permissions in any virtual host."""
    all_users = sorted(api.broker.users.users.items())
    return Response(
        await render_list(
            api.pacer, [_shown_user(user) for _, user in all_users if not user.permissions], request
        )
    )


async def user(api: Api, request: Request) -> Response:
    """Return one user."""
    return Response(select_columns(_user_item_or_404(api, request.path_param("name")), request))


async def put_user(api: Api, request: Request) -> Response:
    """Create a user, or update an existing user's password, tags and limits."""
    fields, name = request.document(), request.path_param("name")
    if "tags" not in fields.data:
        raise bad_request("tags_not_present")
    tags, limits, old = fields.strings("tags"), fields.table("limits"), api.broker.users.get(name)
    # Each field has a command of its own, and a refusal must precede the first of them.
    try:
        check_user(api.broker, name, tags, limits)
    except ManagementError as error:
        raise to_api_error(error) from None
    current = api.broker.users.password_hash(name) or ""
    login = _changed_login(fields, current)
    if old is None:
        await api.run("add_user", name=name, tags=tags, no_password=not login, **login)
    else:
        if login:
            await api.run("change_password", name=name, **login)
        elif current and fields.data.get("password_hash") == "":
            await api.run("clear_password", name=name)
        await api.run("set_user_tags", name=name, tags=tags)
    if fields.has("limits") and (changes := replacing_limits(old, limits)):
        await api.run("set_user_limits", name=name, limits=changes)
    return _created_or_no_content(old is None)


def _changed_login(fields: JsonFields, current: str) -> Item:
    """Return the new password or hash, if any. A user that was read has its `current` hash."""
    password, stored = fields.text("password"), stored_hash(fields.text("password_hash"))
    if stored in ("", current):
        return {"password": password} if password else {}
    if password:
        raise bad_request("both_password_and_password_hash_are_provided")
    return {"password_hash": stored}


async def hash_password(_api: Api, request: Request) -> Response:
    """Return a hash of the password in RabbitMQ's format."""
    return _hash_response(request.path_param("password"))


async def hash_posted_password(_api: Api, request: Request) -> Response:
    """Return a hash of the password in RabbitMQ's format, and keep the password out of the URL."""
    if not (password := request.document().text("password")):
        raise bad_request("password must be a string that is not empty")
    return _hash_response(password)


def _hash_response(password: str) -> Response:
    encoded = password.encode("utf-8", "surrogateescape")
    return Response({"ok": rabbit_hash(encoded, os.urandom(RABBIT_SALT_SIZE))})


async def delete_user(api: Api, request: Request) -> Response:
    """Delete a user."""
    await api.run("delete_user", name=request.path_param("name"))
    return no_content()


async def delete_users(api: Api, request: Request) -> Response:
    """Delete several users, ignoring unknown names."""
    for name in request.document().strings("users"):
        if api.broker.users.get(name) is not None:
            await api.run("delete_user", name=name)
    return no_content()


async def whoami(_api: Api, request: Request) -> Response:
    """Return the authenticated user's name and tags."""
    return Response({"name": request.user.name, "tags": list(request.user.tags)})


# Permissions.


async def permissions(api: Api, request: Request) -> Response:
    """List all permissions, or those of one virtual host or user."""
    return Response(
        await render_list(
            api.pacer, await _list_permissions(api, request, "list_permissions"), request
        )
    )


async def topic_permissions(api: Api, request: Request) -> Response:
    """List all topic permissions, or those of one virtual host or user."""
    return Response(
        await render_list(
            api.pacer, await _list_permissions(api, request, "list_topic_permissions"), request
        )
    )


async def topic_permission(api: Api, request: Request) -> Response:
    """Return a user's topic permissions in a virtual host, one for each exchange."""
    found = await _permissions_or_404(api, request, "list_topic_permissions")
    return Response(await render_list(api.pacer, found, request))


async def _permissions_or_404(api: Api, request: Request, command: str) -> list[Item]:
    found = await _list_permissions(api, request, command)
    if not found:
        raise not_found()
    return found


async def _list_permissions(api: Api, request: Request, command: str) -> list[Item]:
    name = request.path_param("user")
    if name:
        _user_item_or_404(api, name)
    columns = ["user", "vhost", "configure", "write", "read"]
    if command == "list_topic_permissions":
        columns[2] = "exchange"
    vhost = request.path_param("vhost")
    if not name:
        return await api.rows(command, columns=columns, vhost=vhost)
    rows = await api.rows(command.replace("list_", "list_user_"), name=name)
    return [{"user": name, **row} for row in rows if vhost in ("", row["vhost"])]


async def permission(api: Api, request: Request) -> Response:
    """Return a user's permissions in a virtual host."""
    found = await _permissions_or_404(api, request, "list_permissions")
    return Response(select_columns(found[0], request))


async def put_permission(api: Api, request: Request) -> Response:
    """Set a user's permissions in a virtual host."""
    fields = request.document()
    fields.require("configure", "write", "read")
    name, vhost = request.path_param("user"), request.path_param("vhost")
    user = api.broker.users.get(name)
    if user is None:
        raise bad_request(f"there is no user '{name}'")
    is_new = vhost not in user.permissions
    allowed = {each: fields.text(each) for each in ("configure", "write", "read")}
    await api.run("set_permissions", vhost=vhost, name=name, **allowed)
    return _created_or_no_content(is_new)


async def delete_permission(api: Api, request: Request) -> Response:
    """Revoke a user's permissions in a virtual host."""
    await _permissions_or_404(api, request, "list_permissions")
    await api.run(
        "clear_permissions", vhost=request.path_param("vhost"), name=request.path_param("user")
    )
    return no_content()


async def put_topic_permission(api: Api, request: Request) -> Response:
    """Set the routing keys that a user may use with a topic exchange."""
    fields = request.document()
    fields.require("exchange", "write", "read")
    name, vhost = request.path_param("user"), request.path_param("vhost")
    user = api.broker.users.get(name)
    is_new = user is None or vhost not in user.topic_permissions
    allowed = {each: fields.text(each) for each in ("exchange", "write", "read")}
    await api.run("set_topic_permissions", vhost=vhost, name=name, **allowed)
    return _created_or_no_content(is_new)


async def delete_topic_permission(api: Api, request: Request) -> Response:
    """Remove a user's topic permissions for one exchange, or for all exchanges."""
    await _permissions_or_404(api, request, "list_topic_permissions")
    vhost, name = request.path_param("vhost"), request.path_param("user")
    exchange = request.path_params.get("exchange")
    await api.run("clear_topic_permissions", vhost=vhost, name=name, exchange=exchange)
    return no_content()


# Policies and parameters.


async def _matching_policies(api: Api, request: Request, command: str) -> list[Item]:
    name = request.path_param("name") or None
    return await api.pacer.collect(await api.iter_visible_rows(command, request, name=name))


def _first_or_404(rows: list[Item], request: Request) -> Response:
    if not rows:
        raise not_found()
    return Response(select_columns(rows[0], request))


async def policies(api: Api, request: Request) -> Response:
    """List all policies, or those of one virtual host."""
    return Response(
        await render_list(
            api.pacer, await _matching_policies(api, request, "list_policies"), request
        )
    )


async def operator_policies(api: Api, request: Request) -> Response:
    """List all operator policies, or those of one virtual host."""
    return Response(
        await render_list(
            api.pacer, await _matching_policies(api, request, "list_operator_policies"), request
        )
    )


async def policy(api: Api, request: Request) -> Response:
    """Return one policy."""
    return _first_or_404(await _matching_policies(api, request, "list_policies"), request)


async def operator_policy(api: Api, request: Request) -> Response:
    """Return one operator policy."""
    return _first_or_404(await _matching_policies(api, request, "list_operator_policies"), request)


async def put_policy(api: Api, request: Request) -> Response:
    """Create or replace a policy."""
    is_new = not await _matching_policies(api, request, "list_policies")
    await api.run("set_policy", **_policy_arguments(request))
    return _created_or_no_content(is_new)


async def put_operator_policy(api: Api, request: Request) -> Response:
    """Create or replace an operator policy."""
    is_new = not await _matching_policies(api, request, "list_operator_policies")
    await api.run("set_operator_policy", **_policy_arguments(request))
    return _created_or_no_content(is_new)


def _policy_arguments(request: Request) -> Item:
    fields = request.document()
    fields.require("pattern", "definition")
    return {
        "vhost": request.path_param("vhost"),
        "name": request.path_param("name"),
        "pattern": fields.text("pattern"),
        "definition": fields.table("definition"),
        "priority": fields.number("priority", 0),
        "apply_to": fields.text("apply-to", "all"),
    }


async def delete_policy(api: Api, request: Request) -> Response:
    """Remove a policy."""
    await api.run(
        "clear_policy", vhost=request.path_param("vhost"), name=request.path_param("name")
    )
    return no_content()


async def delete_operator_policy(api: Api, request: Request) -> Response:
    """Remove an operator policy."""
    await api.run(
        "clear_operator_policy", vhost=request.path_param("vhost"), name=request.path_param("name")
    )
    return no_content()


async def _matching_parameters(api: Api, request: Request) -> list[Item]:
    columns = ["component", "name", "value", "vhost"]
    name = request.path_param("name") or None
    found = await api.iter_visible_rows("list_parameters", request, columns=columns, name=name)
    rows = await api.pacer.collect(
        parameter_as_seen_by(api.broker, request.user, row) for row in found
    )
    limits = await api.iter_visible_rows("list_vhost_limits", request, columns=[])
    rows += [
        {
            "component": VHOST_LIMITS,
            "name": LIMITS_PARAMETER_NAME,
            "value": row["limits"],
            "vhost": row["vhost"],
        }
        for row in limits
    ]
    for part in ("component", "name"):
        wanted = request.path_param(part)
        rows = [row for row in rows if not wanted or row[part] == wanted]
    return rows


async def parameters(api: Api, request: Request) -> Response:
    """List the runtime parameters, optionally filtered by component and virtual host."""
    return Response(await render_list(api.pacer, await _matching_parameters(api, request), request))


async def parameter(api: Api, request: Request) -> Response:
    """Return one runtime parameter."""
    rows = await _matching_parameters(api, request)
    if request.is_from_web_ui():
        rows = [row | {"value": without_secrets(row["value"])} for row in rows]
    return _first_or_404(rows, request)


def _required_value(fields: JsonFields) -> object:
    fields.require("value")
    return fields.data["value"]


async def put_parameter(api: Api, request: Request) -> Response:
    """Create or replace a runtime parameter. `***` in a URI keeps the stored password."""
    is_new = not await _matching_parameters(api, request)
    value, vhost = _required_value(request.document()), request.path_param("vhost")
    component = request.path_param("component")
    if component == VHOST_LIMITS:
        await api.run("set_vhost_limits", name=vhost, limits=value)
    else:
        name = request.path_param("name")
        stored = api.broker.vhosts[vhost].parameters.get((component, name))
        try:
            value, author = with_stored_passwords(value, stored, request.user)
        except ManagementError as error:
            raise to_api_error(error) from None
        await api.run(
            "set_parameter", vhost=vhost, component=component, name=name, value=value, author=author
        )
    return _created_or_no_content(is_new)


async def delete_parameter(api: Api, request: Request) -> Response:
    """Remove a parameter."""
    vhost, component = request.path_param("vhost"), request.path_param("component")
    if component == VHOST_LIMITS:
        await api.run("clear_vhost_limits", name=vhost)
    else:
        name = request.path_param("name")
        await api.run("clear_parameter", vhost=vhost, component=component, name=name)
    return no_content()


async def global_parameters(api: Api, request: Request) -> Response:
    """List all global parameters."""
    return Response(
        await render_list(api.pacer, await api.rows("list_global_parameters", columns=[]), request)
    )


async def global_parameter(api: Api, request: Request) -> Response:
    """Return one global parameter."""
    rows = await api.rows("list_global_parameters", columns=[], name=request.path_param("name"))
    return _first_or_404(rows, request)


async def put_global_parameter(api: Api, request: Request) -> Response:
    """Create or replace a global parameter."""
    name = request.path_param("name")
    is_new = name not in api.broker.global_parameters
    await api.run("set_global_parameter", name=name, value=_required_value(request.document()))
    return _created_or_no_content(is_new)


async def delete_global_parameter(api: Api, request: Request) -> Response:
    """Remove a global parameter."""
    await api.run("clear_global_parameter", name=request.path_param("name"))
    return no_content()


# Limits.


async def vhost_limits(api: Api, request: Request) -> Response:
    """List the limits of all virtual hosts, or of one."""
    rows = await api.iter_visible_rows("list_vhost_limits", request, columns=[])
    found: list[Item] = [{"vhost": row["vhost"], "value": row["limits"]} for row in rows]
    return Response(await render_list(api.pacer, found, request))


async def _limits_of_vhost(api: Api, vhost: str) -> Item:
    for row in await api.rows("list_vhost_limits", columns=[], vhost=vhost):
        limits = row["limits"]
        assert isinstance(limits, dict), limits
        return dict(limits)
    return {}


def _limit_value(request: Request) -> int:
    fields = request.document()
    if not fields.has("value"):
        raise bad_request("key_missing: value")
    return fields.number("value", 0)


async def put_vhost_limit(api: Api, request: Request) -> Response:
    """Set one limit of a virtual host."""
    vhost = request.path_param("vhost")
    limits = await _limits_of_vhost(api, vhost)
    limits[request.path_param("name")] = _limit_value(request)
    await api.run("set_vhost_limits", name=vhost, limits=limits)
    return no_content()


async def delete_vhost_limit(api: Api, request: Request) -> Response:
    """Remove one limit of a virtual host."""
    vhost = request.path_param("vhost")
    limits = await _limits_of_vhost(api, vhost)
    limits.pop(request.path_param("name"), None)
    await api.run("set_vhost_limits", name=vhost, limits=limits)
    return no_content()


async def user_limits(api: Api, request: Request) -> Response:
    """List the limits of all users, or of one."""
    rows = await api.rows("list_user_limits", user=request.path_param("user"))
    found: list[Item] = [
        {"user": row["user"], "value": row["limits"]} for row in rows if row["limits"]
    ]
    return Response(await render_list(api.pacer, found, request))


async def put_user_limit(api: Api, request: Request) -> Response:
    """Set one limit of a user."""
    limits = {request.path_param("name"): _limit_value(request)}
    await api.run("set_user_limits", name=request.path_param("user"), limits=limits)
    return no_content()


async def delete_user_limit(api: Api, request: Request) -> Response:
    """Remove one limit of a user."""
    await api.run(
        "clear_user_limits", name=request.path_param("user"), limit=request.path_param("name")
    )
    return no_content()
