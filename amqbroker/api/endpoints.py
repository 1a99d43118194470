"""Every request of the HTTP API, by section of the reference.

routes.py serves these requests, and openapi/document.py describes them. If the paths of two
requests can match the same URL, the earlier one is served.
"""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from amqbroker.api.api import Api
from amqbroker.api.auth.access import MANAGEMENT, MONITORING, POLICYMAKER
from amqbroker.api.handlers import (
    administration,
    attention,
    cluster,
    connections,
    definitions,
    features,
    health,
    history,
    links,
    messages,
    nodes,
    overview,
    plans,
    queues,
    search,
    streams,
    topology,
)
from amqbroker.api.handlers.queue_options import queue_options
from amqbroker.api.http import (
    DELETE,
    GET,
    POST,
    PUT,
    DeferredResponse,
    Item,
    Request,
    Response,
)
from amqbroker.api.openapi import inputs, objects
from amqbroker.api.openapi.operations import Operation, listing_of, object_of
from amqbroker.api.openapi.plans import DEPLOYMENT, DEPLOYMENT_OPTIONS, PLAN, REQUESTS
from amqbroker.auth.users import ADMINISTRATOR
from amqbroker.management.schema import flag, integer, list_of, record, table, text, texts

type Handler = Callable[[Api, Request], Awaitable[Response | DeferredResponse]]


class Endpoint(NamedTuple):
    """A handler, the requests that it serves, and the user tag that these need.

    The handler's docstring is the summary of its requests.
    """

    method: str
    paths: list[str]
    tag: str
    handler: Handler
    operation: Operation


_DONE: Final[dict[int, Item | None]] = {204: None}
_SAVED: Final[dict[int, Item | None]] = {201: None, 204: None}
_COUNTED: Final[dict[int, Item | None]] = {200: record(messages=integer())}
_ACTED: Final[dict[int, Item | None]] = {200: objects.ACTION_RESULT}
_ACTION: Final = Operation(_DONE)
_CHECK: Final = Operation({200: objects.HEALTH, 503: {"anyOf": [objects.HEALTH, objects.ERROR]}})

_READ: Final = "read permission on the queue"
_CONFIGURE: Final = "configure permission on the queue"
_CONFIGURE_EXCHANGE: Final = "configure permission on the exchange"
_SEARCH: Final = "read permission on each queue or exchange"
_SCHEDULE: Final = "read and write permission on the exchange"
_BIND: Final = "read permission on the source and write permission on the destination"
_APPLY: Final = "the rights for each change, or the tag `administrator` without a virtual host"
_VIEW_LINKS: Final = "the tag `monitoring` or `policymaker`"
_CLOSE: Final = Operation(
    _DONE,
    needs="the tag `administrator` for other users' connections",
    headers=inputs.CLOSE_HEADERS,
)

USERS_SECTION: Final = "Users and permissions"
# fmt: off
SECTIONS: Final[dict[str, list[Endpoint]]] = {
    "Queues": [
        Endpoint(GET, ["queues/detailed", "queues", "queues/{vhost}"], MANAGEMENT,
                 queues.queues, listing_of(objects.QUEUE, inputs.QUEUE_LIST)),
        Endpoint(GET, ["queues/{vhost}/{name}"], MANAGEMENT,
                 queues.queue, object_of(objects.QUEUE, inputs.SAMPLES)),
        Endpoint(PUT, ["queues/{vhost}/{name}"], MANAGEMENT,
                 queues.declare_queue, Operation(_SAVED, inputs.QUEUE, _CONFIGURE)),
        Endpoint(DELETE, ["queues/{vhost}/{name}"], MANAGEMENT,
                 queues.delete_queue,
                 Operation(_COUNTED | _DONE, needs=_CONFIGURE, query=inputs.DELETE_QUEUE)),
        Endpoint(DELETE, ["queues/{vhost}/{name}/contents"], MANAGEMENT,
                 queues.purge, Operation(_COUNTED | _DONE, needs=_READ, query=inputs.REPORT)),
        Endpoint(PUT, ["queues/{vhost}/{name}/arguments"], MANAGEMENT,
                 queues.change_queue, Operation(_DONE, table(), _CONFIGURE)),
        Endpoint(PUT, ["queues/{vhost}/{name}/pause"], MANAGEMENT,
                 queues.pause, Operation(_DONE, needs=_CONFIGURE)),
        Endpoint(PUT, ["queues/{vhost}/{name}/resume"], MANAGEMENT,
                 queues.resume, Operation(_DONE, needs=_CONFIGURE)),
        Endpoint(POST, ["queues/{vhost}/{name}/retry-now"], MANAGEMENT,
                 queues.retry_now, Operation(_COUNTED, needs=_READ)),
        Endpoint(GET, ["queues/{vhost}/{name}/unacknowledged"], MANAGEMENT,
                 queues.list_unacknowledged_messages,
                 Operation({200: list_of(objects.DELIVERY)}, needs=_READ, query=inputs.COUNT)),
        Endpoint(
            GET,
            ["queues/{vhost}/{name}/blocked-groups"],
            MANAGEMENT,
            queues.blocked_groups,
            Operation(
                {200: list_of(record(group=text(), messages_blocked=integer()))},
                needs=_READ,
                query=inputs.COUNT,
            ),
        ),
        Endpoint(GET, ["queues/{vhost}/{name}/offsets"], MANAGEMENT,
                 streams.offsets, Operation({200: list_of(objects.OFFSET)})),
        Endpoint(PUT, ["queues/{vhost}/{name}/offsets/{consumer}"], MANAGEMENT,
                 streams.set_offset, Operation(_DONE, inputs.OFFSET, _CONFIGURE)),
        Endpoint(DELETE, ["queues/{vhost}/{name}/offsets/{consumer}"], MANAGEMENT,
                 streams.delete_offset, Operation(_DONE, needs=_CONFIGURE)),
        Endpoint(GET, ["queue-options"], MANAGEMENT,
                 queue_options, Operation({200: list_of(objects.QUEUE_OPTION)})),
    ],
    "Messages": [
        Endpoint(
            POST,
            ["exchanges/{vhost}/{name}/publish"],
            MANAGEMENT,
            messages.publish,
            Operation(
                {200: objects.PUBLISHED, 429: objects.ERROR},
                inputs.PUBLISH,
                "write permission on the exchange",
                inputs.PUBLISH_REPORT,
            ),
        ),
        Endpoint(POST, ["queues/{vhost}/{name}/get"], MANAGEMENT,
                 messages.get, Operation({200: list_of(objects.MESSAGE)}, inputs.GET, _READ)),
        Endpoint(
            POST,
            ["queues/{vhost}/{name}/settle"],
            MANAGEMENT,
            messages.settle,
            Operation(
                {
                    200: record(
                        settled=integer(),
                        unknown=texts("Expired tokens. If all are, the status is 404."),
                    )
                },
                inputs.SETTLE,
                _READ,
            ),
        ),
        Endpoint(POST, ["search/{vhost}"], MANAGEMENT,
                 search.search, Operation({200: objects.SEARCH_RESULT}, inputs.SEARCH, _SEARCH)),
        Endpoint(POST, ["search/{vhost}/count"], MANAGEMENT,
                 search.count, Operation({200: objects.COUNT_RESULT}, inputs.COUNT_BY, _SEARCH)),
        Endpoint(POST, ["queues/{vhost}/{name}/delete-messages"], MANAGEMENT,
                 search.delete_from_queue, Operation(_ACTED, inputs.DELETION, _READ)),
        Endpoint(POST, ["queues/{vhost}/{name}/deliver-now"], MANAGEMENT,
                 search.deliver_from_queue, Operation(_ACTED, inputs.SELECTION, _READ)),
        Endpoint(POST, ["exchanges/{vhost}/{name}/delete-messages"], MANAGEMENT,
                 search.delete_from_exchange, Operation(_ACTED, inputs.SELECTION, _SCHEDULE)),
        Endpoint(POST, ["exchanges/{vhost}/{name}/deliver-now"], MANAGEMENT,
                 search.deliver_from_exchange, Operation(_ACTED, inputs.SELECTION, _SCHEDULE)),
        Endpoint(
            POST,
            ["queues/{vhost}/{name}/move"],
            MANAGEMENT,
            messages.move,
            Operation(
                {200: objects.MOVE_RESULT},
                inputs.MOVE,
                f"{_READ} and write permission on `amq.default` "
                "(for a replay: the original queues)",
            ),
        ),
        Endpoint(DELETE, ["queues/{vhost}/{name}/move"], MANAGEMENT,
                 messages.cancel_move, Operation({200: objects.MOVE_RESULT}, needs=_READ)),
        Endpoint(GET, ["moves", "moves/{vhost}"], MANAGEMENT,
                 messages.moves, listing_of(objects.MOVE)),
    ],
    "Exchanges and bindings": [
        Endpoint(GET, ["exchanges", "exchanges/{vhost}"], MANAGEMENT,
                 topology.exchanges, listing_of(objects.EXCHANGE)),
        Endpoint(GET, ["exchanges/{vhost}/{name}"], MANAGEMENT,
                 topology.exchange, object_of(objects.EXCHANGE)),
        Endpoint(PUT, ["exchanges/{vhost}/{name}"], MANAGEMENT,
                 topology.declare_exchange,
                 Operation(_SAVED, inputs.EXCHANGE, _CONFIGURE_EXCHANGE)),
        Endpoint(DELETE, ["exchanges/{vhost}/{name}"], MANAGEMENT,
                 topology.delete_exchange,
                 Operation(_DONE, needs=_CONFIGURE_EXCHANGE, query=inputs.DELETE_EXCHANGE)),
        Endpoint(GET, ["bindings", "bindings/{vhost}"], MANAGEMENT,
                 topology.bindings, listing_of(objects.BINDING)),
        Endpoint(GET, ["queues/{vhost}/{name}/bindings"], MANAGEMENT,
                 topology.bindings_of_queue, listing_of(objects.BINDING)),
        Endpoint(GET, ["exchanges/{vhost}/{name}/bindings/source"], MANAGEMENT,
                 topology.bindings_from_exchange, listing_of(objects.BINDING)),
        Endpoint(GET, ["exchanges/{vhost}/{name}/bindings/destination"], MANAGEMENT,
                 topology.bindings_to_exchange, listing_of(objects.BINDING)),
        Endpoint(GET, ["bindings/{vhost}/e/{source}/{kind}/{destination}"], MANAGEMENT,
                 topology.bindings_between_endpoints, listing_of(objects.BINDING)),
        Endpoint(GET, ["bindings/{vhost}/e/{source}/{kind}/{destination}/{properties}"], MANAGEMENT,
                 topology.binding, object_of(objects.BINDING)),
        Endpoint(POST, ["bindings/{vhost}/e/{source}/{kind}/{destination}"], MANAGEMENT,
                 topology.bind, Operation({201: None}, inputs.BINDING, _BIND)),
        Endpoint(
            DELETE,
            ["bindings/{vhost}/e/{source}/{kind}/{destination}/{properties}"],
            MANAGEMENT,
            topology.unbind,
            Operation(_DONE, needs=_BIND),
        ),
    ],
    "Connections": [
        Endpoint(
            GET,
            ["connections", "connections/username/{user}", "vhosts/{vhost}/connections"],
            MANAGEMENT,
            connections.connections,
            listing_of(objects.CONNECTION),
        ),
        Endpoint(GET, ["connections/{name}"], MANAGEMENT,
                 connections.connection, object_of(objects.CONNECTION)),
        Endpoint(DELETE, ["connections/{name}"], MANAGEMENT, connections.close_connection, _CLOSE),
        Endpoint(DELETE, ["connections/username/{user}"], MANAGEMENT,
                 connections.close_connections, _CLOSE),
        Endpoint(GET, ["channels", "vhosts/{vhost}/channels"], MANAGEMENT,
                 connections.channels, listing_of(objects.CHANNEL)),
        Endpoint(GET, ["connections/{name}/channels"], MANAGEMENT,
                 connections.channels_of_connection, listing_of(objects.CHANNEL)),
        Endpoint(GET, ["channels/{name}"], MANAGEMENT,
                 connections.channel, object_of(objects.CHANNEL)),
        Endpoint(GET, ["consumers", "consumers/{vhost}"], MANAGEMENT,
                 topology.consumers, listing_of(objects.CONSUMER)),
    ],
    "Monitoring": [
        Endpoint(GET, ["overview"], MANAGEMENT,
                 overview.overview, object_of(objects.OVERVIEW, inputs.SAMPLES)),
        Endpoint(GET, ["attention"], MANAGEMENT,
                 attention.attention, Operation({200: objects.FINDINGS}, query=inputs.FINDINGS)),
        Endpoint(GET, ["events"], MANAGEMENT,
                 history.events, Operation({200: list_of(objects.EVENT)}, query=inputs.EVENTS)),
        Endpoint(GET, ["history", "history/{vhost}", "history/{vhost}/{name}"], MANAGEMENT,
                 history.history, Operation({200: list_of(objects.POINT)}, query=inputs.HISTORY)),
        Endpoint(GET, ["nodes"], MONITORING, nodes.nodes, listing_of(objects.NODE)),
        Endpoint(GET, ["nodes/{name}"], MONITORING, nodes.node, object_of(objects.NODE)),
        Endpoint(GET, ["nodes/{name}/memory"], MONITORING,
                 nodes.node_memory, Operation({200: record(memory=table(
                     "Bytes by category. RabbitMQ's categories repeat the same bytes."))})),
        Endpoint(GET, ["auth/attempts/{name}"], MONITORING,
                 nodes.login_attempts, Operation({200: list_of(record(
                     protocol=text("`amqp091` or `http`."), auth_attempts=integer("All logins."),
                     auth_attempts_succeeded=integer("The accepted logins."),
                     auth_attempts_failed=integer("The refused logins.")))})),
    ],
    "Health checks": [
        Endpoint(GET, ["health/checks/alarms"], MANAGEMENT, health.alarms, _CHECK),
        Endpoint(GET, ["healthchecks/node", "health/checks/local-alarms"], MANAGEMENT,
                 health.local_alarms, _CHECK),
        Endpoint(GET, ["healthchecks/node/{name}"], MANAGEMENT, health.check_node, _CHECK),
        Endpoint(GET, ["health/checks/virtual-hosts"], MANAGEMENT,
                 health.check_virtual_hosts_running, _CHECK),
        Endpoint(GET, ["health/checks/node-is-quorum-critical"], MANAGEMENT,
                 health.check_quorum_critical, _CHECK),
        Endpoint(GET, ["health/checks/node-is-mirror-sync-critical"], MANAGEMENT,
                 health.check_mirror_sync_critical, _CHECK),
        Endpoint(GET, ["health/checks/certificate-expiration/{within}/{unit}"], MANAGEMENT,
                 health.certificate_expiration, _CHECK),
        Endpoint(GET, ["health/checks/port-listener/{port}"], MANAGEMENT,
                 health.port_listener, _CHECK),
        Endpoint(GET, ["health/checks/protocol-listener/{protocol}"], MANAGEMENT,
                 health.protocol_listener, _CHECK),
        Endpoint(GET, ["aliveness-test/{vhost}"], MANAGEMENT, health.aliveness, _CHECK),
    ],
    "Virtual hosts": [
        Endpoint(GET, ["vhosts"], MANAGEMENT, administration.vhosts, listing_of(objects.VHOST)),
        Endpoint(GET, ["vhosts/{vhost}"], MANAGEMENT,
                 administration.vhost, object_of(objects.VHOST)),
        Endpoint(PUT, ["vhosts/{name}"], ADMINISTRATOR,
                 administration.put_vhost, Operation(_SAVED, inputs.VHOST)),
        Endpoint(DELETE, ["vhosts/{name}"], ADMINISTRATOR, administration.delete_vhost, _ACTION),
        Endpoint(POST, ["vhosts/{name}/deletion/protection"], ADMINISTRATOR,
                 administration.protect_vhost, _ACTION),
        Endpoint(DELETE, ["vhosts/{name}/deletion/protection"], ADMINISTRATOR,
                 administration.unprotect_vhost, _ACTION),
        Endpoint(GET, ["vhost-limits", "vhost-limits/{vhost}"], MANAGEMENT,
                 administration.vhost_limits, listing_of(objects.LIMITS)),
        Endpoint(PUT, ["vhost-limits/{vhost}/{name}"], ADMINISTRATOR,
                 administration.put_vhost_limit, Operation(_DONE, inputs.LIMIT)),
        Endpoint(DELETE, ["vhost-limits/{vhost}/{name}"], ADMINISTRATOR,
                 administration.delete_vhost_limit, _ACTION),
    ],
    USERS_SECTION: [
        Endpoint(GET, ["users"], ADMINISTRATOR, administration.users, listing_of(objects.USER)),
        Endpoint(GET, ["users/without-permissions"], ADMINISTRATOR,
                 administration.users_without_permissions, listing_of(objects.USER)),
        Endpoint(GET, ["users/{name}"], ADMINISTRATOR,
                 administration.user, object_of(objects.USER)),
        Endpoint(PUT, ["users/{name}"], ADMINISTRATOR,
                 administration.put_user, Operation(_SAVED, inputs.USER)),
        Endpoint(DELETE, ["users/{name}"], ADMINISTRATOR, administration.delete_user, _ACTION),
        Endpoint(POST, ["users/bulk-delete"], ADMINISTRATOR,
                 administration.delete_users, Operation(_DONE, record(users=texts()))),
        Endpoint(
            GET,
            ["vhosts/{vhost}/permissions", "users/{user}/permissions", "permissions"],
            ADMINISTRATOR,
            administration.permissions,
            listing_of(objects.PERMISSION),
        ),
        Endpoint(GET, ["permissions/{vhost}/{user}"], ADMINISTRATOR,
                 administration.permission, object_of(objects.PERMISSION)),
        Endpoint(PUT, ["permissions/{vhost}/{user}"], ADMINISTRATOR,
                 administration.put_permission,
                 Operation(_SAVED, record(*objects.PATTERNS, **objects.PATTERNS))),
        Endpoint(DELETE, ["permissions/{vhost}/{user}"], ADMINISTRATOR,
                 administration.delete_permission, _ACTION),
        Endpoint(
            GET,
            [
                "vhosts/{vhost}/topic-permissions",
                "users/{user}/topic-permissions",
                "topic-permissions",
            ],
            ADMINISTRATOR,
            administration.topic_permissions,
            listing_of(objects.TOPIC_PERMISSION),
        ),
        Endpoint(GET, ["topic-permissions/{vhost}/{user}"], ADMINISTRATOR,
                 administration.topic_permission, listing_of(objects.TOPIC_PERMISSION)),
        Endpoint(PUT, ["topic-permissions/{vhost}/{user}"], ADMINISTRATOR,
                 administration.put_topic_permission,
                 Operation(_SAVED, record(*objects.TOPIC_PATTERNS, **objects.TOPIC_PATTERNS))),
        Endpoint(
            DELETE,
            ["topic-permissions/{vhost}/{user}", "topic-permissions/{vhost}/{user}/{exchange}"],
            ADMINISTRATOR,
            administration.delete_topic_permission,
            _ACTION,
        ),
        Endpoint(GET, ["user-limits", "user-limits/{user}"], ADMINISTRATOR,
                 administration.user_limits, listing_of(objects.LIMITS)),
        Endpoint(PUT, ["user-limits/{user}/{name}"], ADMINISTRATOR,
                 administration.put_user_limit, Operation(_DONE, inputs.LIMIT)),
        Endpoint(DELETE, ["user-limits/{user}/{name}"], ADMINISTRATOR,
                 administration.delete_user_limit, _ACTION),
        Endpoint(GET, ["whoami"], MANAGEMENT,
                 administration.whoami, Operation({200: record(name=text(), tags=texts())})),
        Endpoint(GET, ["auth/hash_password/{password}"], ADMINISTRATOR,
                 administration.hash_password, Operation({200: record(ok=text("The hash."))})),
        Endpoint(POST, ["auth/hash_password"], ADMINISTRATOR, administration.hash_posted_password,
                 Operation({200: record(ok=text("The hash."))}, inputs.PASSWORD)),
        Endpoint(GET, ["auth"], MANAGEMENT,
                 features.auth, Operation({200: record(oauth_enabled=flag())})),
    ],
    "Policies and parameters": [
        Endpoint(GET, ["policies", "policies/{vhost}"], MANAGEMENT,
                 administration.policies, listing_of(objects.POLICY)),
        Endpoint(GET, ["policies/{vhost}/{name}"], MANAGEMENT,
                 administration.policy, object_of(objects.POLICY)),
        Endpoint(PUT, ["policies/{vhost}/{name}"], POLICYMAKER,
                 administration.put_policy, Operation(_SAVED, inputs.POLICY)),
        Endpoint(DELETE, ["policies/{vhost}/{name}"], POLICYMAKER,
                 administration.delete_policy, _ACTION),
        Endpoint(GET, ["operator-policies", "operator-policies/{vhost}"], MANAGEMENT,
                 administration.operator_policies, listing_of(objects.POLICY)),
        Endpoint(GET, ["operator-policies/{vhost}/{name}"], ADMINISTRATOR,
                 administration.operator_policy, object_of(objects.POLICY)),
        Endpoint(PUT, ["operator-policies/{vhost}/{name}"], ADMINISTRATOR,
                 administration.put_operator_policy, Operation(_SAVED, inputs.POLICY)),
        Endpoint(DELETE, ["operator-policies/{vhost}/{name}"], ADMINISTRATOR,
                 administration.delete_operator_policy, _ACTION),
        Endpoint(
            GET,
            ["parameters", "parameters/{component}", "parameters/{component}/{vhost}"],
            POLICYMAKER,
            administration.parameters,
            listing_of(objects.PARAMETER),
        ),
        Endpoint(GET, ["parameters/{component}/{vhost}/{name}"], POLICYMAKER,
                 administration.parameter, object_of(objects.PARAMETER)),
        Endpoint(PUT, ["parameters/{component}/{vhost}/{name}"], POLICYMAKER,
                 administration.put_parameter, Operation(_SAVED, inputs.PARAMETER)),
        Endpoint(DELETE, ["parameters/{component}/{vhost}/{name}"], POLICYMAKER,
                 administration.delete_parameter, _ACTION),
        Endpoint(GET, ["global-parameters"], POLICYMAKER,
                 administration.global_parameters, listing_of(objects.PARAMETER)),
        Endpoint(GET, ["global-parameters/{name}"], POLICYMAKER,
                 administration.global_parameter, object_of(objects.PARAMETER)),
        Endpoint(PUT, ["global-parameters/{name}"], POLICYMAKER,
                 administration.put_global_parameter, Operation(_SAVED, inputs.PARAMETER)),
        Endpoint(DELETE, ["global-parameters/{name}"], POLICYMAKER,
                 administration.delete_global_parameter, _ACTION),
    ],
    "Shovels and federation": [
        Endpoint(GET, ["links", "links/{vhost}"], MANAGEMENT,
                 links.links, listing_of(objects.LINK, needs=_VIEW_LINKS)),
        Endpoint(
            PUT,
            ["parameters/{component}/{vhost}/{name}/pause", "shovels/{vhost}/{name}/pause"],
            POLICYMAKER,
            links.pause,
            _ACTION,
        ),
        Endpoint(
            PUT,
            ["parameters/{component}/{vhost}/{name}/resume", "shovels/{vhost}/{name}/resume"],
            POLICYMAKER,
            links.resume,
            _ACTION,
        ),
        Endpoint(GET, ["shovels", "shovels/{vhost}"], MONITORING,
                 links.shovels, listing_of(objects.SHOVEL)),
        Endpoint(GET, ["shovels/vhost/{vhost}/{name}"], MONITORING,
                 links.shovel, object_of(objects.PARAMETER)),
        Endpoint(DELETE, ["shovels/vhost/{vhost}/{name}/restart"], POLICYMAKER,
                 links.restart_shovel, _ACTION),
        Endpoint(DELETE, ["shovels/vhost/{vhost}/{name}"], POLICYMAKER,
                 links.delete_shovel, _ACTION),
        Endpoint(GET, ["upstreams"], MANAGEMENT,
                 links.upstreams, listing_of(objects.UPSTREAM, needs=_VIEW_LINKS)),
        Endpoint(GET, ["federation-links", "federation-links/{vhost}"], MONITORING,
                 links.federation_links, listing_of(objects.FEDERATION_LINK)),
        Endpoint(
            GET,
            ["federation-links/state/down", "federation-links/{vhost}/state/down"],
            MONITORING,
            links.down_federation_links,
            listing_of(objects.FEDERATION_LINK),
        ),
        Endpoint(DELETE, ["federation-links/vhost/{vhost}/{id}/{node}/restart"], POLICYMAKER,
                 links.restart_federation_link, _ACTION),
    ],
    "Cluster and definitions": [
        Endpoint(GET, ["definitions", "definitions/{vhost}"], ADMINISTRATOR,
                 definitions.definitions,
                 Operation({200: objects.DEFINITIONS}, query=inputs.EXPORT)),
        Endpoint(POST, ["definitions", "definitions/{vhost}"], ADMINISTRATOR,
                 definitions.import_definitions, Operation(_DONE, objects.DEFINITIONS)),
        Endpoint(POST, ["plan"], MANAGEMENT, plans.plan, Operation({200: PLAN}, REQUESTS)),
        Endpoint(POST, ["apply", "apply/{vhost}"], MANAGEMENT,
                 plans.apply_definitions,
                 Operation({200: PLAN}, DEPLOYMENT, _APPLY, DEPLOYMENT_OPTIONS)),
        Endpoint(GET, ["cluster-name"], MANAGEMENT,
                 cluster.get_cluster_name, Operation({200: record(name=text())})),
        Endpoint(PUT, ["cluster-name"], ADMINISTRATOR,
                 cluster.put_cluster_name, Operation(_DONE, record("name", name=text()))),
        Endpoint(POST, ["rebalance/queues"], ADMINISTRATOR, cluster.rebalance, _ACTION),
        Endpoint(GET, ["feature-flags"], MANAGEMENT,
                 features.feature_flags, listing_of(objects.FEATURE_FLAG)),
        Endpoint(PUT, ["feature-flags/{name}/enable"], ADMINISTRATOR,
                 features.enable_feature_flag, _ACTION),
        Endpoint(GET, ["deprecated-features", "deprecated-features/used"], MANAGEMENT,
                 features.deprecated_features, Operation({200: list_of(table())})),
        Endpoint(GET, ["extensions"], MANAGEMENT,
                 features.extensions, Operation({200: list_of(table())})),
    ],
}
# fmt: on
