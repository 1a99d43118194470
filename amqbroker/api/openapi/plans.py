"""The schemas of plans, and of the requests that return them."""

from typing import Final

from amqbroker.api.openapi.objects import DEFINITIONS
from amqbroker.management.definitions import export
from amqbroker.management.plans.codes import AUTO_DELETE, CUT_ROUTE, DEAD_END, LATER
from amqbroker.management.plans.plan import CHANGE, CREATE, DELETE
from amqbroker.management.schema import (
    alike,
    choice,
    closed,
    flag,
    integer,
    list_of,
    named,
    nullable,
    record,
    table,
    text,
    texts,
)

_SECTION: Final = choice(export.SECTIONS, "The section of a definitions file.")
_WINNER: Final = record(**alike("old new", nullable(text("The name of the policy that applies."))))
_CHANGE: Final = record(
    action=choice((CREATE, CHANGE, DELETE)),
    section=_SECTION,
    vhost=nullable(text()),
    name=text("For a permission its user, and for a binding its destination."),
    fields=texts("The fields that change."),
    **alike("old new", nullable(table("The entry as in a definitions file, without secrets."))),
)
_QUEUE: Final = record(
    **alike("vhost name", text()),
    **alike("policy operator_policy", _WINNER),
    options=table("The `old` and `new` value of each effective option that changes."),
)
_LOSS: Final = record(
    **alike("vhost name", text()),
    kind=choice(("queue", "exchange", "shovel")),
    dropped=nullable(integer("Null, like the other numbers, if the queue's node did not answer.")),
    dead_lettered=nullable(integer()),
    unacknowledged=nullable(integer("The dropped messages that consumers hold.")),
    waiting=nullable(integer("The new dead letters that stay in the queue for lack of a target.")),
    later=nullable(integer(f"The part of these messages that goes {LATER}.")),
    consumers=nullable(integer("The consumers that end with the queue.")),
    is_estimate=nullable(flag("Whether the count comes from a sample or from the mean size.")),
)
_WARNINGS: Final = (
    "own_access",
    "last_administrator",
    "clients_unknown",
    "import",
    DEAD_END,
    CUT_ROUTE,
    AUTO_DELETE,
)

PLAN: Final = named(
    "Plan",
    "What a change does.",
    totals=record(
        **alike("dropped dead_lettered", integer()),
        unknown=integer("The queues and exchanges whose losses are unknown."),
    ),
    changes=list_of(_CHANGE, "The definitions that are created, changed and deleted."),
    queues=list_of(_QUEUE, "The queues whose arguments change, or that a changed policy matches."),
    losses=list_of(_LOSS, "The queues and delayed exchanges that lose messages or consumers."),
    consumers=list_of(
        record(**alike("vhost queue user", text()), count=integer()),
        "The consumers that lose their user or their permission.",
    ),
    connections=list_of(record(**alike("name user vhost", text())), "Those that are closed."),
    spared=list_of(
        record(section=_SECTION, **alike("vhost name reason", text())),
        "The objects that pruning keeps because they are in use or on a route.",
    ),
    warnings=list_of(record(code=choice(_WARNINGS), text=text())),
)

_REQUEST: Final = record(
    "method",
    "path",
    method=choice(("PUT", "POST", "DELETE")),
    path=text("The percent-encoded path below `/api/`, with any query."),
    body={"description": "An object, or for an import the text of a JSON or YAML file."},
)
REQUESTS: Final = closed(
    record("requests", requests=list_of(closed(_REQUEST), "The requests, in their order."))
)
DEPLOYMENT_OPTIONS: Final = {
    "prune": text("Remove the unused objects that match this pattern and are not declared."),
    "dry_run": flag("Change nothing."),
    "allow_message_loss": flag("Also make the changes that lose messages or end a route nowhere."),
}
DEPLOYMENT: Final = closed(record("definitions", definitions=DEFINITIONS, **DEPLOYMENT_OPTIONS))
