"""The parameters and bodies of requests."""

from typing import Final

from amqbroker.api.handlers import health, messages, queues
from amqbroker.api.handlers.connections import DEFAULT_CLOSE_REASON
from amqbroker.api.listings.lists import PAGE_SIZE, PAGE_SIZE_MAX
from amqbroker.api.openapi import objects
from amqbroker.commands.handlers import history, leases, search
from amqbroker.management.schema import (
    alike,
    choice,
    closed,
    flag,
    integer,
    named,
    record,
    table,
    text,
    texts,
    typed,
)
from amqbroker.queues.state_names import STATES

# The path parameters that need an explanation.
PATH: Final = {
    "vhost": text("A virtual host. `/` is encoded as `%2F`."),
    "kind": choice(("q", "e"), "Whether the destination is a queue or an exchange."),
    "properties": text("The `properties_key` of a binding."),
    "component": text("For example `shovel` or `federation-upstream`."),
    "consumer": text("A consumer name in a stream."),
    "within": integer("The length of a period."),
    "unit": choice(health.DAYS_PER_UNIT, "The unit of that period."),
}

# Query parameters and headers.

COLUMNS: Final = {"columns": text("The fields to return, such as `name,message_stats.publish`.")}
LISTING: Final = {
    "page": text("A page number from 1, or `all` for a plain list.", default="all"),
    "page_size": integer(default=PAGE_SIZE, maximum=PAGE_SIZE_MAX),
    "name": text("Text that the name contains, in either case. Ignored without `page`."),
    "use_regex": flag("Treat `name` as a regular expression."),
    "sort": text("The field to sort by, with dots for nested fields."),
    "sort_reverse": flag(),
    **COLUMNS,
}
_LENGTH_SAMPLES: Final = alike(
    "lengths_age lengths_incr", integer("The range and step of queue length samples, in seconds.")
)
SAMPLES: Final = {
    **_LENGTH_SAMPLES,
    **alike(
        "msg_rates_age msg_rates_incr", integer("The same for the samples of `message_stats`.")
    ),
}
QUEUE_LIST: Final = {
    **alike("type state", text("Only queues with this value.")),
    "disable_stats": flag("Omit the expensive statistics."),
    **_LENGTH_SAMPLES,
}
COUNT: Final = {"count": integer(default=queues.DEFAULT_COUNT, maximum=queues.COUNT_MAX)}
REPORT: Final = {"report": flag("Respond with 200 and the number of discarded messages.")}
PUBLISH_REPORT: Final = {"report": flag("Add `duplicates` and `unchecked` to the response.")}
DELETE_QUEUE: Final = {
    "if-empty": flag("Fail if the queue has messages."),
    "if-unused": flag("Fail if the queue has consumers."),
    **REPORT,
}
DELETE_EXCHANGE: Final = {"if-unused": flag("Fail if the exchange is the source of a binding.")}
EXPORT: Final = {"download": text("If not empty, a browser saves the response as a file.")}
FINDINGS: Final = {
    "name": text("Only the findings of the queue and the exchange with this name."),
    "vhost": text("Only this virtual host, and the nodes. With `name`, the default is `/`."),
    "notes": flag("Also list the notes: findings that seem routine."),
}
EVENTS: Final = {
    **alike("vhost queue action user", text("Only events with this value.")),
    "text": text("Words that must all occur, with a vertical bar between alternatives."),
    **alike("since until", integer("Unix milliseconds.")),
    "routine": flag("False omits routine events, such as declarations."),
    "related": flag(
        "With `queue`: add the events of nodes, links, deleted policies, and policies whose new "
        "pattern matches."
    ),
    "count": integer(default=100, maximum=history.EVENTS_MAX),
    "before": text("The `id` of the last event of the previous response."),
}
HISTORY: Final = {
    "age": integer("The range in seconds.", default=3600, maximum=history.AGE_S_MAX),
    "step": integer(f"Seconds, for at most {history.POINTS_MAX} steps of whole minutes."),
    "end": integer("Unix seconds. The default is now."),
}
CLOSE_HEADERS: Final = {
    "X-Reason": text("The reason for the client.", default=DEFAULT_CLOSE_REASON)
}

# Bodies.

_DECLARATION: Final = {"arguments": table(), **alike("durable auto_delete", flag(default=False))}
QUEUE: Final = record(
    **_DECLARATION, node=text("The queue's node, instead of the one that receives the request.")
)
EXCHANGE: Final = record(type=text(default="direct"), **_DECLARATION, internal=flag(default=False))
BINDING: Final = record(routing_key=text(), arguments=table())
OFFSET: Final = record(
    "offset", offset=typed(["integer", "string"], "A number, `first` or `next`.")
)
VHOST: Final = record(
    **objects.VHOST_SETTINGS,
    metadata=table("Supplies absent fields, as in an export."),
)
USER: Final = record(
    "tags",
    tags=typed(["array", "string"], "A list, or names separated by commas.", items=text()),
    password=text(),
    password_hash=text("Instead of `password`. An empty one removes the password."),
    limits=table("Replaces the user's limits, such as `max-connections`."),
)
POLICY: Final = record("pattern", "definition", **objects.POLICY_SETTINGS)
PARAMETER: Final = record("value", value={})
LIMIT: Final = record(
    value=integer("The value of the limit `name`, such as `max-connections`. -1 is unlimited.")
)
PASSWORD: Final = record("password", password=text())
LOGIN: Final = record("username", "password", username=text(), password=text())

_ONE_OR_MORE: Final = ["string", "array"]
_FILTER: Final = named(
    "Filter",
    "Selects the messages that satisfy all of the given conditions.",
    headers=table("Header values. Null matches any value."),
    header_texts=table("Header values as text, which also match numbers and booleans."),
    **alike("message_id correlation_id", text("That property.")),
    id=text("Either property, or the header `id`, which has a Celery task's id."),
    routing_key=text("A topic pattern."),
    body=text("Text in the body."),
    text=typed(_ONE_OR_MORE, "Texts anywhere in the message.", items=text()),
    **alike("died_in reason", text("The queue and the reason of the latest dead-lettering.")),
    state=typed(_ONE_OR_MORE, "Message states.", items=choice(STATES)),
    **alike("older_than newer_than", typed(["string", "integer"], "Seconds, or such as `5m`.")),
    ref=typed(_ONE_OR_MORE, "Results of a search.", items=text()),
)
_WHERE: Final = {"anyOf": [_FILTER, text()], "description": "A filter, or its text form."}
_MESSAGE_LIMIT: Final = integer("The maximum number of messages. 0 is all.", default=0)
_TRUNCATE: Final = "The number of bytes to return of each body."
PUBLISH: Final = record("routing_key", *objects.CONTENT, routing_key=text(), **objects.CONTENT)
GET: Final = record(
    "count",
    "ackmode",
    "encoding",
    count=integer("The maximum number of messages."),
    ackmode=choice(
        (*messages.ACK_MODES, messages.MANUAL_ACK_MODE),
        "The two that requeue only browse, and change nothing. `manual` needs a `settle` request.",
    ),
    encoding=choice(("auto", "base64"), "`auto` returns UTF-8 bodies as strings."),
    truncate=integer(f"{_TRUNCATE} The default is the whole body."),
    wait_s=integer("How long to wait for a message.", default=0, maximum=leases.WAIT_S_MAX),
    return_after_s=integer(
        "With `manual`, which requires it: when unsettled messages are requeued.",
        maximum=leases.LEASE_DURATION_S_MAX,
    ),
    state=choice(STATES, "For browsing. The default is ready and blocked messages."),
    where={**_WHERE, "description": "For browsing."},
    offset=typed(["integer", "string"], "To browse a stream: a number or `first`."),
)
SETTLE: Final = record("tokens", "outcome", tokens=texts(), outcome=choice(leases.OUTCOMES))
MOVE: Final = closed(
    record(
        "destination",
        destination=text("A queue in the same virtual host. Empty replays dead letters."),
        where=_WHERE,
        count=_MESSAGE_LIMIT,
        rate=integer("Messages per second. 0 is unlimited.", default=0),
        wait=flag("If false, respond at once and move in the background.", default=True),
    )
)
_SCOPE: Final = {
    "where": _WHERE,
    **alike("queue exchange", text("Only this queue, or this delayed exchange.")),
    "cursor": text("From the previous response."),
    "time_limit_ms": integer("Respond after about this time. 0 is unlimited.", default=0),
}
SEARCH: Final = closed(
    record(
        **_SCOPE,
        count=integer(default=search.DEFAULT_RESULTS, maximum=search.RESULTS_MAX),
        truncate=integer(
            _TRUNCATE, default=search.DEFAULT_BODY_BYTES, maximum=search.BODY_BYTES_MAX
        ),
    )
)
COUNT_BY: Final = closed(
    record(
        "by",
        by=text("`header:NAME`, `reason`, `died_in`, `routing_key`, `state` or `queue`."),
        **_SCOPE,
    )
)
SELECTION: Final = closed(record("where", where=_WHERE))
DELETION: Final = closed(record("where", where=_WHERE, count=_MESSAGE_LIMIT))
