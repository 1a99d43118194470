"""Handlers that export and import definitions.

Source: RabbitMQ's `rabbit_mgmt_wm_definitions`.
"""

import json
from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from amqbroker.api.api import Api
from amqbroker.api.auth import access
from amqbroker.api.forms import extract_file
from amqbroker.api.http import (
    ApiError,
    Item,
    Raw,
    Request,
    Response,
    bad_request,
    encode_json,
    no_content,
    not_authorised,
)
from amqbroker.management.definitions.export import SECTIONS
from amqbroker.management.definitions.files import document_steps
from amqbroker.server.loop.time_slices import complete

# nginx accepts only 4 KiB of response headers by default.
WARNINGS_BYTES_MAX: Final = 3000


async def definitions(api: Api, request: Request) -> Response:
    """Export all definitions, or those of one virtual host."""
    rows = await api.iter_rows("export_definitions", vhost=request.path_param("vhost"))
    document = await document_of(api, rows)
    name = request.query.get("download", "")
    headers = {"Content-Disposition": "attachment; filename=definitions.json"} if name else None
    return Response(document, headers=headers)


async def document_of(api: Api, rows: Iterator[Item]) -> Item:
    """Assemble a document from its top-level fields, followed by (section, item) rows."""
    document: Item = next(rows)["item"]
    # The items are encoded at once, because freeing all their dicts together would be slow.
    await api.pacer.collect(
        document[row["section"]].append(Raw(encode_json(row["item"]))) for row in rows
    )
    return document


async def import_definitions(api: Api, request: Request) -> Response:
    """Import definitions from a JSON or YAML body, or from an uploaded file.

    The header `X-Import-Warnings` is a JSON list of what was skipped or will behave differently.
    """
    vhost = request.path_param("vhost")
    if not access.has_tag(request.user):
        raise not_authorised("Not administrator user")
    kind = request.headers.get("content-type", "")
    if kind.startswith("multipart/form-data"):
        request.body = extract_file(request.body, kind)
    # As in RabbitMQ, an empty body imports nothing.
    document = (
        {}
        if request.body.strip() in (b"", b"null") and not request.parsed_body
        else await definitions_in(request)
    )
    if request.is_from_web_ui() and not any(map(document.get, SECTIONS)):
        raise bad_request("This file has no definitions.")
    result = await api.run("import_definitions", definitions=document, vhost=vhost)
    response = no_content()
    if warnings := result["notes"] + result["losses"]:
        response.headers["X-Import-Warnings"] = _warnings_header(warnings)
    return response


async def definitions_in(request: Request) -> Item:
    """Parse a JSON or YAML body in time slices, or raise 400."""
    if request.parsed_body is not None:
        return request.parsed_body.data
    try:
        return await complete(document_steps(request.body))
    except ValueError as error:
        raise ApiError(400, "not_json", str(error)) from None


def _warnings_header(warnings: list[str]) -> str:
    sizes = accumulate(len(json.dumps(line)) for line in warnings)
    shown = warnings[: sum(size <= WARNINGS_BYTES_MAX for size in sizes)]
    if rest := len(warnings) - len(shown):
        shown.append(f"{rest} more: see the log, or use `amqbroker ctl import_definitions`")
    return json.dumps(shown)
