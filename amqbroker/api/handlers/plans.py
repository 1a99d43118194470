"""Handlers that plan other requests, and that apply definitions.

A plan has a path of its own, because a broker that ignored a parameter would make the change.
"""

from collections.abc import Iterator
from typing import Final
from urllib.parse import parse_qsl, unquote

from anyio.lowlevel import checkpoint

from amqbroker.api.api import Api
from amqbroker.api.body_cost import check_cost
from amqbroker.api.handlers import administration, cluster, definitions, links, queues, topology
from amqbroker.api.http import WEB_UI, Item, JsonFields, Request, Response, bad_request
from amqbroker.server.resources.monitor import free_memory_bytes

REQUESTS_MAX: Final = 1000
# The handlers that have a plan. They change nothing except through `Api.run`.
PLANNED: Final = (
    *(queues.declare_queue, queues.delete_queue, queues.purge, queues.change_queue),
    *(queues.pause, queues.resume, links.pause, links.resume, links.delete_shovel),
    *(topology.declare_exchange, topology.delete_exchange, topology.bind, topology.unbind),
    *(cluster.put_cluster_name, definitions.import_definitions),
    *(
        handler
        for name, handler in vars(administration).items()
        if name.startswith(("put_", "delete_"))
    ),
)


async def plan(api: Api, request: Request) -> Response:
    """Return what some requests would do, without doing it.

    Each request needs its usual tag and permissions. If one would be refused, so is the plan.
    """
    fields = await request.large_document()
    fields.allow_only("requests")
    requests = fields.data.get("requests")
    if not isinstance(requests, list) or not 1 <= len(requests) <= REQUESTS_MAX:
        raise bad_request(f"requests must be a list of 1 to {REQUESTS_MAX} objects")
    recorder = api.recording()
    for each in requests:
        await _record(recorder, request, each)
        await checkpoint()
    user = request.user.qualified_name()
    return await _document(api, await api.iter_rows("plan", steps=recorder.recorded, user=user))


async def _record(recorder: Api, outer: Request, described: object) -> None:
    if not isinstance(described, dict):
        raise bad_request("a request must be an object with a method and a path")
    fields = JsonFields(described)
    fields.allow_only("method", "path", "body")
    method, (path, _, query) = fields.text("method"), fields.text("path").partition("?")
    segments = path.strip("/").removeprefix("api/").split("/")
    assert recorder.find_route is not None
    route, names, _ = recorder.find_route(
        [unquote(each, errors="surrogateescape") for each in segments], method
    )
    if route is None or route.handler not in PLANNED:
        text = "has no plan: only changes of definitions and purges have one"
        raise bad_request(f"{method[:10]} {path[:200]} {text}")
    parameters = dict(parse_qsl(query, keep_blank_values=True, errors="surrogateescape"))
    request = Request(method, outer.user, names, parameters)
    if outer.is_from_web_ui():
        request.headers = {"x-requested-with": WEB_UI}
    route.check(recorder, request)
    if route.handler is definitions.import_definitions and isinstance(fields.data.get("body"), str):
        request.body = fields.text("body").encode("utf-8", "surrogateescape")
        await check_cost(request.body, free_memory_bytes(recorder.runner.node), is_definitions=True)
    else:
        request.parsed_body = JsonFields(fields.table("body"))
    await route.handler(recorder, request)


async def apply_definitions(api: Api, request: Request) -> Response:
    """Make the broker or a virtual host match some definitions, and return the plan.

    Nothing changes if a part is impossible, or would destroy messages without `allow_message_loss`.
    The body may also be the JSON or YAML file itself, with the options in the query.
    """
    body = await definitions.definitions_in(request)
    if "definitions" not in body:
        body = {**request.query, "definitions": body}
    elif request.query:
        raise bad_request("give the options in the body, or send only the definitions in it")
    fields = JsonFields(body)
    # A misspelt `dry_run` must not be ignored.
    fields.allow_only("definitions", "prune", "dry_run", "allow_message_loss")
    if not isinstance(fields.data.get("definitions"), dict):
        raise bad_request("definitions must be an object")
    rows = await api.iter_rows(
        "apply_definitions",
        definitions=fields.table("definitions"),
        vhost=request.path_param("vhost"),
        prune=fields.text("prune"),
        dry_run=fields.flag("dry_run"),
        allow_message_loss=fields.flag("allow_message_loss"),
        user=request.user.qualified_name(),
    )
    return await _document(api, rows)


async def _document(api: Api, rows: Iterator[Item]) -> Response:
    return Response(await definitions.document_of(api, rows))
