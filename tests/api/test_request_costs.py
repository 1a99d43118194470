"""A request costs what its answer costs: unrelated objects add no work to it.

Every HTTP request and every command runs beside FEW and beside ten times as many unrelated objects
of each kind. Its work is the number of lines that its own tasks execute in the package. A new
request or command joins automatically. If its answer is about all objects, add it to GROWING.
listings/test_object_lists.py checks that a page of such a list formats only its own objects.
"""

import re
import sys
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from copy import deepcopy
from functools import partial
from urllib.parse import unquote

import anyio
import pytest

from amqbroker.api import routes
from amqbroker.api.server import HttpServer
from amqbroker.commands.handlers.lists import BROKER_WIDE_LISTS
from amqbroker.commands.handlers.statistics import Statistics
from amqbroker.management import parameters
from amqbroker.management.errors import ManagementError
from amqbroker.server.loop import time_slices
from amqbroker.server.loop.runner import Runner
from amqbroker.testing import broker
from tests.api.conftest import EVERYTHING, USERS
from tests.api.every_request import send_every_request
from tests.api.tenants import add_tenant, connect_worker
from tests.support.admin.api import Api
from tests.support.interpreted import needs_interpreted

pytestmark = [pytest.mark.long, needs_interpreted]

FEW = 20
ADDED = 9 * FEW
# Visiting each object takes at least one line for it. Less than that is noise, as from a link.
LINES_PER_OBJECT_MAX = 0.9

# The requests and commands whose work may grow, as regular expressions, by reason.
GROWING = {
    "it lists all objects of a kind": (
        r"GET (queues|exchanges|bindings|consumers)(/{vhost})?"
        r"|GET (policies|operator-policies|vhost-limits|links|shovels)"
        r"|GET (vhosts/{vhost}/)?(connections|channels|permissions|topic-permissions)"
        r"|GET (queues/detailed|vhosts|users|users/without-permissions|user-limits|upstreams)"
        r"|GET (global-parameters|parameters|parameters/{component})"
        r"|list_(ledger_entries|user_limits|links|link_reports|delay_queues)"
    ),
    "it exports or compares all definitions": (
        r"(GET definitions|POST apply)(/{vhost})?|(export|apply)_definitions"
    ),
    "it searches all queues of a virtual host": r"POST search/.*|(search|count)_messages",
    "a policy may match any queue of its virtual host": (
        r"(PUT|DELETE) (operator-)?policies/.*|(set|clear)_(operator_)?policy"
    ),
    "it deletes or plans to delete a whole virtual host": r"DELETE vhosts/{name}|POST plan",
    "any queue or exchange may be federated": (
        r"GET links/{vhost}|(GET|DELETE) federation-links.*|restart_federation_link"
    ),
    "it reports the problems of all objects": r"GET attention|list_client_problems",
    "it adds up the memory of all connections and exchanges, in compiled code": (
        r"GET (overview|nodes.*|auth/attempts/{name})|list_nodes|status"
        r"|set_(alarm|disk_free_limit|vm_memory_high_watermark)"
    ),
    "it reads one attribute of each connection, to find those that it concerns": (
        r"(GET|DELETE) connections/username/{user}|DELETE users/{name}|delete_(user|vhost)"
        r"|set_channel_max"
    ),
    "it searches the event log, which has the events of all objects": r"GET events|list_.*events",
    "each user may have permissions in the virtual host": r"list_users",
    "a delivery without a consumer may be on any channel": r"GET .*/unacknowledged",
}
# The commands that are not run.
SKIPPED = {
    "shutdown": "it ends the broker",
    "drain": "it closes all connections",
    "close_all_connections": "it closes all connections",
    "await_stored_messages": "it waits for a change_queue, which includes its work",
    "backup": "it copies all data",
    "reload": "it compares all definitions with the file",
}
# The values of a command's required parameters, by type or name. They name the SUBJECTS.
BY_TYPE = {str: "n", bool: True, int: 1, Sequence[str]: [], Mapping[str, object]: {}, object: {}}
VALUES = {
    **{"vhost": "/", "destination_kind": "queue", "type": "direct", "outcome": "ack"},
    **{"component": "federation-upstream", "value": {"uri": "amqp://"}, "level": "info"},
    **{"where": {"text": ["n"]}, "definition": {"max-length": 9}, "by": "routing_key"},
    **{"column": "messages", "resource": "memory", "on": False, "limit": "1GB"},
    **{"body_base64": "", "queues": [], "offset": 1},
}
SUBJECTS = {
    "vhosts": [{"name": "n"}],
    "users": [{"name": "n", "password_hash": "", "tags": []}],
    "queues": [{"vhost": "/", "name": "n", "durable": False}],
    "exchanges": [{"vhost": "/", "name": "n", "type": "direct", "durable": False}],
}

_lines = ContextVar("lines", default=None)


class Work:
    """The lines of each function, in the most expensive run of each request or command."""

    def __init__(self):
        self.lines = defaultdict(Counter)

    @contextmanager
    def of(self, name):
        lines = Counter()
        token = _lines.set(lines if name and not may_grow(name) else None)
        try:
            yield
        finally:
            _lines.reset(token)
            self.lines[name] = max(self.lines[name], lines.copy(), key=Counter.total)


def trace(frame, _event, _argument):
    lines = _lines.get()
    if lines is None or not frame.f_globals.get("__name__", "").startswith("amqbroker."):
        return None
    lines[frame.f_code.co_qualname] += 1
    return trace


class Client(Api):
    def do(self, method, path, body=None):
        status, document = self.ask(method, path, body)
        assert status < 400, (method, path, document)
        return document


def may_grow(name):
    return any(re.fullmatch(pattern, name) for pattern in GROWING.values())


def name_of(request):
    path = request.raw_path.partition("?")[0]
    route = routes.find(list(map(unquote, path.split("/")[2:])), request.method)[0]
    return f"{request.method} {'/'.join(route.parts)}"


async def add_unrelated_objects(runner, commands, count):
    await commands.run("add_vhost", {"name": "v"})
    await commands.run("add_user", {"name": "worker", "password": "worker"})
    for vhost, user in ("v", "guest"), ("v", "worker"), ("/", "worker"):
        await commands.run("set_permissions", {"vhost": vhost, "name": user, **EVERYTHING})
    for number in range(1, count + 1):
        runner.node.broker.budget.renew()
        add_tenant(runner, f"t{number}", number, ["worker"])
        parameters.set_global_parameter(runner.node.broker, f"t{number}", 1)
        connect_worker(runner, "worker", "v", f"t{number}", count + number)
        connect_worker(runner, "worker", "/", f"t{number}", 2 * count + number)
    while runner.node.has_work():
        await runner.wait_turn()
    # The first reader of the totals counts the new queues.
    await commands.run("list_findings", {})


async def run_commands(commands, work):
    for name in commands.names():
        required = [each for each in commands[name].parameters.values() if each.is_required]
        arguments = {each.name: VALUES.get(each.name, BY_TYPE[each.type]) for each in required}
        if commands[name].listing is not None:
            arguments |= {"name": "n", "vhost": "" if name[5:] in BROKER_WIDE_LISTS else "/"}
        if name not in SKIPPED:
            await commands.run("import_definitions", {"definitions": deepcopy(SUBJECTS)})
            with work.of(name), suppress(ManagementError):
                list(getattr(await commands.run(name, arguments), "rows", ()))


def measure(count):
    work, handle, wait_durable = Work(), HttpServer._handle_api, Runner.wait_durable

    async def measured(server, request):
        with work.of(name_of(request)):
            return await handle(server, request)

    async def wait_unmeasured(runner, position):
        # The number of turns until a sync ends would depend on the disk's speed.
        with work.of(""):
            await wait_durable(runner, position)

    listeners = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(HttpServer, "_handle_api", measured)
        patch.setattr(Runner, "wait_durable", wait_unmeasured)
        # A statistics sample would give the objects a history at an arbitrary time.
        patch.setattr(Statistics, "run", lambda *_, **__: anyio.sleep_forever())
        # The number of pauses would depend on the machine's speed.
        patch.setattr(time_slices, "SLICE_S", 60)
        with broker(users=USERS[:1], management=listeners) as running:
            thread = running._require_thread()
            commands = thread.environment.commands
            thread.run(partial(add_unrelated_objects, thread.runner, commands, count))
            thread.call(partial(sys.settrace, trace))
            send_every_request(Client(running))
            thread.run(partial(run_commands, commands, work))
            thread.call(partial(sys.settrace, None))
            running.kill()
    return work.lines


def test_unrelated_objects_add_no_work():
    few, many = measure(FEW), measure(FEW + ADDED)
    requests = {f"{route.method} {'/'.join(route.parts)}" for route in routes.ROUTES}
    assert requests <= many.keys()
    problems = []
    for name, lines in many.items():
        growth = (lines.total() - few[name].total()) / ADDED
        if growth > LINES_PER_OBJECT_MAX:
            functions = ", ".join(each for each, _ in (lines - few[name]).most_common(3))
            problems.append(f"{name}: {growth:.0f} lines for each unrelated object, in {functions}")
    assert not problems, "\n".join(problems)
    for reason, pattern in GROWING.items():
        assert any(re.fullmatch(pattern, name) for name in many), reason
