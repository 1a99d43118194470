"""Virtual hosts, users and what they may do, policies, parameters and limits.

Source: RabbitMQ's `rabbit_mgmt_wm_vhost`, `_user`, `_permission`, `_policy`, `_parameter`,
`_limit`, and its plug-in's page on the API.
"""

from __future__ import annotations

from typing import Final

from amqbroker.api import access
from amqbroker.api.api import Api
from amqbroker.api.columns import with_columns
from amqbroker.api.http import Answer, Fields, Item, Request, bad_request, created, done, not_found
from amqbroker.api.lists import listed
from amqbroker.api.samples import lengths, stats, together, vhost_totals, with_totals
from amqbroker.auth.users import INTERNAL
from amqbroker.management.definitions.export import user_item
from amqbroker.management.statistics import OF_CHANNELS

EVERYTHING: Final = ".*"
VHOST_LIMITS: Final = "vhost-limits"
LIMITS: Final = "limits"


def _made(is_new: bool) -> Answer:
    return created() if is_new else done()


# Virtual hosts.


async def _vhosts(api: Api, request: Request) -> list[Item]:
    wanted = request.name("vhost")
    nodes = await api.rows("list_nodes")
    found = []
    for row in await api.rows("list_vhosts", columns=[]):
        name = str(row["name"])
        if (wanted and name != wanted) or not access.may_see(request.user, name):
            continue
        vhost = api.broker.vhosts[name]
        item: Item = {
            "name": name,
            "description": vhost.description,
            "tags": list(vhost.tags),
            "default_queue_type": vhost.default_queue_type,
            "metadata": {
                "description": vhost.description,
                "tags": list(vhost.tags),
                "default_queue_type": vhost.default_queue_type,
            },
            "tracing": vhost.traced,
            "cluster_state": {str(node["name"]): "running" for node in nodes},
        }
        parts = [node["facts"]["vhosts"].get(name) for node in nodes]
        series = together([part for part in parts if part])
        if series:
            totals = vhost_totals((node["facts"] for node in nodes), [name])
            item.update(with_totals(lengths(series, request), totals))
            counts = stats(series, OF_CHANNELS, request)
            if any(value for value in counts.values() if isinstance(value, int)):
                item["message_stats"] = counts
        found.append(item)
    return found


async def vhosts(api: Api, request: Request) -> Answer:
    """The virtual hosts that the user may see."""
    return Answer(await listed(api.pace, await _vhosts(api, request), request))


async def vhost(api: Api, request: Request) -> Answer:
    """One virtual host."""
    return Answer(with_columns((await _vhosts(api, request))[0], request))


async def put_vhost(api: Api, request: Request) -> Answer:
    """Make or change a virtual host. Whoever makes one may do everything in it."""
    asked, name = request.document(), request.name("name")
    is_new = name not in api.broker.vhosts
    await api.run(
        "add_vhost",
        name=name,
        description=asked.text("description") if asked.has("description") else None,
        tags=asked.words("tags") if asked.has("tags") else None,
        # Definitions have the first name, and older clients send the other.
        default_queue_type=asked.text("default_queue_type")
        or asked.text("defaultqueuetype")
        or None,
    )
    if asked.has("tracing"):
        await api.run("trace_on" if asked.flag("tracing") else "trace_off", vhost=name)
    # An external user's permissions come from the back end.
    if is_new and request.user.source == INTERNAL:
        everything = dict.fromkeys(("configure", "write", "read"), EVERYTHING)
        await api.run("set_permissions", vhost=name, name=request.user.name, **everything)
    return _made(is_new)


async def delete_vhost(api: Api, request: Request) -> Answer:
    """Delete a virtual host with all that is in it."""
    await api.run("delete_vhost", name=request.name("name"))
    return done()


# Users.


def _user(api: Api, name: str) -> Item:
    user = api.broker.users.get(name)
    if user is None:
        raise not_found()
    return user_item(user)


async def users(api: Api, request: Request) -> Answer:
    """All users."""
    found = [user_item(user) for _, user in sorted(api.broker.users.users.items())]
    return Answer(await listed(api.pace, found, request))


async def users_without_permissions(api: Api, request: Request) -> Answer:
    """List the users who may enter no virtual host."""
    everybody = sorted(api.broker.users.users.items())
    return Answer(
        await listed(
            api.pace, [user_item(user) for _, user in everybody if not user.permissions], request
        )
    )


async def user(api: Api, request: Request) -> Answer:
    """One user."""
    return Answer(with_columns(_user(api, request.name("name")), request))


async def put_user(api: Api, request: Request) -> Answer:
    """Make a user, or give one another password and other tags."""
    asked, name = request.document(), request.name("name")
    if "tags" not in asked.found:
        raise bad_request("tags_not_present")
    password, stored = asked.text("password"), asked.text("password_hash")
    tags = asked.words("tags")
    is_new = api.broker.users.get(name) is None
    if is_new:
        await api.run(
            "add_user",
            name=name,
            password="" if stored else password,
            password_hash=stored,
            no_password=not (password or stored),
            tags=tags,
        )
        return created()
    if stored:
        await api.run("change_password", name=name, password_hash=stored)
    elif password:
        await api.run("change_password", name=name, password=password)
    elif asked.has("password_hash"):
        await api.run("clear_password", name=name)
    await api.run("set_user_tags", name=name, tags=tags)
    return done()


async def delete_user(api: Api, request: Request) -> Answer:
    """Delete a user."""
    await api.run("delete_user", name=request.name("name"))
    return done()


async def delete_users(api: Api, request: Request) -> Answer:
    """Delete several users; an unknown one does not matter."""
    for name in request.document().words("users"):
        if api.broker.users.get(name) is not None:
            await api.run("delete_user", name=name)
    return done()


async def whoami(_api: Api, request: Request) -> Answer:
    """Answer with the user who asks."""
    return Answer({"name": request.user.name, "tags": list(request.user.tags)})


# Permissions.


async def permissions(api: Api, request: Request) -> Answer:
    """List the permissions of all users, of a virtual host, or of a user."""
    return Answer(await listed(api.pace, await _allowed(api, request, "list_permissions"), request))


async def topic_permissions(api: Api, request: Request) -> Answer:
    """List the topic permissions of all users, of a virtual host, or of a user."""
    return Answer(
        await listed(api.pace, await _allowed(api, request, "list_topic_permissions"), request)
    )


async def _allowed(api: Api, request: Request, command: str) -> list[Item]:
    name = request.name("user")
    if name:
        _user(api, name)
    columns = ["user", "vhost", "configure", "write", "read"]
    if command == "list_topic_permissions":
        columns[2] = "exchange"
    rows = await api.rows(command, columns=columns, vhost=request.name("vhost"))
    return [row for row in rows if not name or row["user"] == name]


async def permission(api: Api, request: Request) -> Answer:
    """Answer with the permissions of a user in a virtual host."""
    found = await _allowed(api, request, "list_permissions")
    if not found:
        raise not_found()
    return Answer(with_columns(found[0], request))


async def put_permission(api: Api, request: Request) -> Answer:
    """Let a user do something in a virtual host."""
    asked = request.document()
    asked.must_have("configure", "write", "read")
    name, vhost = request.name("user"), request.name("vhost")
    user = api.broker.users.get(name)
    if user is None:
        raise bad_request(f"there is no user '{name}'")
    is_new = vhost not in user.permissions
    allowed = {each: asked.text(each) for each in ("configure", "write", "read")}
    await api.run("set_permissions", vhost=vhost, name=name, **allowed)
    return _made(is_new)


async def delete_permission(api: Api, request: Request) -> Answer:
    """Let a user do nothing in a virtual host."""
    await api.run("clear_permissions", vhost=request.name("vhost"), name=request.name("user"))
    return done()


async def put_topic_permission(api: Api, request: Request) -> Answer:
    """Limit a user to some keys of an exchange."""
    asked = request.document()
    asked.must_have("exchange", "write", "read")
    name, vhost = request.name("user"), request.name("vhost")
    user = api.broker.users.get(name)
    is_new = user is None or vhost not in user.topic_permissions
    allowed = {each: asked.text(each) for each in ("exchange", "write", "read")}
    await api.run("set_topic_permissions", vhost=vhost, name=name, **allowed)
    return _made(is_new)


async def delete_topic_permission(api: Api, request: Request) -> Answer:
    """No limits on the keys of an exchange any more, or of all."""
    vhost, name = request.name("vhost"), request.name("user")
    exchange = request.names.get("exchange")
    await api.run("clear_topic_permissions", vhost=vhost, name=name, exchange=exchange)
    return done()


# Policies and parameters.


async def _policies(api: Api, request: Request, command: str) -> list[Item]:
    rows = await api.visible(command, request, columns=[])
    name = request.name("name")
    return [row for row in rows if not name or row["name"] == name]


def _first(rows: list[Item], request: Request) -> Answer:
    if not rows:
        raise not_found()
    return Answer(with_columns(rows[0], request))


async def policies(api: Api, request: Request) -> Answer:
    """All policies, or those of a virtual host."""
    return Answer(await listed(api.pace, await _policies(api, request, "list_policies"), request))


async def operator_policies(api: Api, request: Request) -> Answer:
    """All operator policies, or those of a virtual host."""
    return Answer(
        await listed(api.pace, await _policies(api, request, "list_operator_policies"), request)
    )


async def policy(api: Api, request: Request) -> Answer:
    """One policy."""
    return _first(await _policies(api, request, "list_policies"), request)


async def operator_policy(api: Api, request: Request) -> Answer:
    """One operator policy."""
    return _first(await _policies(api, request, "list_operator_policies"), request)


async def put_policy(api: Api, request: Request) -> Answer:
    """Make or replace a policy."""
    is_new = not await _policies(api, request, "list_policies")
    await api.run("set_policy", **_policy_of(request))
    return _made(is_new)


async def put_operator_policy(api: Api, request: Request) -> Answer:
    """Make or replace an operator policy."""
    is_new = not await _policies(api, request, "list_operator_policies")
    await api.run("set_operator_policy", **_policy_of(request))
    return _made(is_new)


def _policy_of(request: Request) -> Item:
    asked = request.document()
    asked.must_have("pattern", "definition")
    return {
        "vhost": request.name("vhost"),
        "name": request.name("name"),
        "pattern": asked.text("pattern"),
        "definition": asked.table("definition"),
        "priority": asked.number("priority", 0),
        "apply_to": asked.text("apply-to", "all"),
    }


async def delete_policy(api: Api, request: Request) -> Answer:
    """Remove a policy."""
    await api.run("clear_policy", vhost=request.name("vhost"), name=request.name("name"))
    return done()


async def delete_operator_policy(api: Api, request: Request) -> Answer:
    """Remove an operator policy."""
    await api.run("clear_operator_policy", vhost=request.name("vhost"), name=request.name("name"))
    return done()


async def _parameters(api: Api, request: Request) -> list[Item]:
    columns = ["component", "name", "value", "vhost"]
    rows = list(await api.visible("list_parameters", request, columns=columns))
    limits = await api.visible("list_vhost_limits", request, columns=[])
    rows += [
        {
            "component": VHOST_LIMITS,
            "name": LIMITS,
            "value": row["limits"],
            "vhost": row["vhost"],
        }
        for row in limits
    ]
    for part in ("component", "name"):
        wanted = request.name(part)
        rows = [row for row in rows if not wanted or row[part] == wanted]
    return rows


async def parameters(api: Api, request: Request) -> Answer:
    """All parameters, those of a component, or those of it in a virtual host."""
    return Answer(await listed(api.pace, await _parameters(api, request), request))


async def parameter(api: Api, request: Request) -> Answer:
    """One parameter."""
    return _first(await _parameters(api, request), request)


def _value(asked: Fields) -> object:
    asked.must_have("value")
    return asked.found["value"]


async def put_parameter(api: Api, request: Request) -> Answer:
    """Make or replace a parameter."""
    is_new = not await _parameters(api, request)
    value, vhost = _value(request.document()), request.name("vhost")
    component = request.name("component")
    if component == VHOST_LIMITS:
        await api.run("set_vhost_limits", name=vhost, limits=value)
    else:
        name = request.name("name")
        await api.run("set_parameter", vhost=vhost, component=component, name=name, value=value)
    return _made(is_new)


async def delete_parameter(api: Api, request: Request) -> Answer:
    """Remove a parameter."""
    vhost, component = request.name("vhost"), request.name("component")
    if component == VHOST_LIMITS:
        await api.run("clear_vhost_limits", name=vhost)
    else:
        name = request.name("name")
        await api.run("clear_parameter", vhost=vhost, component=component, name=name)
    return done()


async def global_parameters(api: Api, request: Request) -> Answer:
    """All global parameters."""
    return Answer(
        await listed(api.pace, await api.rows("list_global_parameters", columns=[]), request)
    )


async def global_parameter(api: Api, request: Request) -> Answer:
    """One global parameter."""
    rows = await api.rows("list_global_parameters", columns=[], name=request.name("name"))
    return _first(rows, request)


async def put_global_parameter(api: Api, request: Request) -> Answer:
    """Make or replace a global parameter."""
    name = request.name("name")
    is_new = name not in api.broker.global_parameters
    await api.run("set_global_parameter", name=name, value=_value(request.document()))
    return _made(is_new)


async def delete_global_parameter(api: Api, request: Request) -> Answer:
    """Remove a global parameter."""
    await api.run("clear_global_parameter", name=request.name("name"))
    return done()


# Limits.


async def vhost_limits(api: Api, request: Request) -> Answer:
    """List the limits of all virtual hosts, or of one."""
    rows = await api.visible("list_vhost_limits", request, columns=[])
    found: list[Item] = [{"vhost": row["vhost"], "value": row["limits"]} for row in rows]
    return Answer(await listed(api.pace, found, request))


async def _limits_of(api: Api, vhost: str) -> Item:
    for row in await api.rows("list_vhost_limits", columns=[], vhost=vhost):
        limits = row["limits"]
        assert isinstance(limits, dict), limits
        return dict(limits)
    return {}


async def put_vhost_limit(api: Api, request: Request) -> Answer:
    """Set one limit of a virtual host."""
    vhost = request.name("vhost")
    limits = await _limits_of(api, vhost)
    limits[request.name("name")] = request.document().number("value", -1)
    await api.run("set_vhost_limits", name=vhost, limits=limits)
    return done()


async def delete_vhost_limit(api: Api, request: Request) -> Answer:
    """Remove one limit of a virtual host."""
    vhost = request.name("vhost")
    limits = await _limits_of(api, vhost)
    limits.pop(request.name("name"), None)
    await api.run("set_vhost_limits", name=vhost, limits=limits)
    return done()


async def user_limits(api: Api, request: Request) -> Answer:
    """List the limits of all users, or of one."""
    rows = await api.rows("list_user_limits", user=request.name("user"))
    found: list[Item] = [
        {"user": row["user"], "value": row["limits"]} for row in rows if row["limits"]
    ]
    return Answer(await listed(api.pace, found, request))


async def put_user_limit(api: Api, request: Request) -> Answer:
    """Set one limit of a user."""
    limits = {request.name("name"): request.document().number("value", -1)}
    await api.run("set_user_limits", name=request.name("user"), limits=limits)
    return done()


async def delete_user_limit(api: Api, request: Request) -> Answer:
    """Remove one limit of a user."""
    await api.run("clear_user_limits", name=request.name("user"), limit=request.name("name"))
    return done()
