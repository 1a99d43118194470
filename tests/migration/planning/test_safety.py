"""Which objects can be migrated under traffic, and which runs are refused."""

import pytest

from amqbroker.migration.brokers.clients import ShovelConnection
from amqbroker.migration.objects.queues import QueueKey, QueueState
from amqbroker.migration.objects.routes import Route
from amqbroker.migration.planning.plan import Plan
from amqbroker.migration.planning.safety import Survey, refusal
from tests.support.default_node import PBKDF2_HASH

EXCLUSIVE = QueueState(is_exclusive=True)
EXPIRING = QueueState(consumers=1, policy={"message-ttl": 5000})
CONSUMED = QueueState(consumers=1)
LIMIT = {"vhost": "/", "component": "vhost-limits", "value": {"max-connections": 2}}
TIGHT = {"message-ttl": 0}
BOUNDED = QueueState(consumers=1, policy={"max-length": 1000})
REJECTING = QueueState(consumers=1, policy=BOUNDED.policy | {"overflow": "reject-publish"})
RETRY = QueueState(policy={"dead-letter-exchange": "e"})
UNSEEN_DELAY = QueueState(are_consumers_known=False, policy=TIGHT | RETRY.policy)
WRITER = ShovelConnection(QueueKey("/", "s"), None)
READER = WRITER._replace(queue=QueueKey("/", "q"))
FEDERATED = {"vhost": "/", "pattern": "^e$", "definition": {"federation-upstream": "site"}}
UPSTREAM = {
    "vhost": "/",
    "component": "federation-upstream",
    "name": "site",
    "value": {"uri": "amqp://site"},
}
NAMESAKE = UPSTREAM | {"vhost": "other"}
SET = UPSTREAM | {"component": "federation-upstream-set", "value": [{"upstream": "site"}]}
STREAM = {"q": QueueState("stream")}
RANDOM = {"vhost": "/", "name": "e", "type": "x-random"}
DIRECT = RANDOM | {"type": "direct"}
SHOVELS_OWN = QueueState(arguments={"x-internal-purpose": "shovel"})
FROM_QUEUE, FROM_EXCHANGE = {"src-queue": "q"}, {"src-exchange": "e"}
REMOTE = {"src-uri": "amqp://site"}
DEAD_LETTERS = {"vhost": "/", "pattern": "", "definition": {"dead-letter-exchange": "e"}}


def refused_runs(
    queues=(), bound_to="", shovel=None, exchanges=(), policies=(), parameters=(), **facts
):
    """Return whether a run is refused with --follow, with clients, and without clients."""
    states = {QueueKey("/", name): queue for name, queue in dict(queues).items()}
    value = {"src-uri": "amqp://", "dest-uri": "amqp://", "dest-queue": "out", **(shovel or {})}
    links = [{"vhost": "/", "component": "shovel", "name": "s", "value": value}] if shovel else []
    plan = Plan(
        definitions={
            "users": [],
            "parameters": [*links, *parameters],
            "exchanges": exchanges,
            "policies": policies,
        },
        source_queues=states,
        destination_queues={},
        user="",
        missing_types={"x-random"},
        routes={Route(QueueKey("/", bound_to), "queue", key, "", "{}") for key in states},
    )
    defaults = {"is_rollback": False, "vhost": "", "has_statistics": True, "delayed_counts": {}}
    defaults |= {"destination_definitions": {"exchanges": []}, "rabbitmq_shovels": []}
    risks = Survey(plan=plan, **defaults | facts).risks()
    runs = [(True, False), (False, True), (False, False)]
    return [bool(refusal(risks, follow=follow, has_clients=clients)) for follow, clients in runs]


@pytest.mark.parametrize(
    "estate",
    [
        {"queues": {"q": EXPIRING}},
        {"queues": {"q": EXPIRING}, "is_rollback": True, "has_statistics": False},
        {"queues": {f"q{n}": CONSUMED if n else QueueState() for n in range(1001)}},
        {"queues": {"q": CONSUMED}, "parameters": [LIMIT], "client_counts": {"/": 1}},
        {"queues": {"q": QueueState(policy=TIGHT)}},
        {"queues": {"celery_delayed_0": UNSEEN_DELAY}},
        {"queues": {"q": BOUNDED}, "shovel": FROM_QUEUE},
        {"queues": {"out": REJECTING}, "shovel": FROM_QUEUE},
        {"queues": {"out": QueueState(policy=BOUNDED.policy)}, "shovel": FROM_QUEUE},
        {"queues": {"out": BOUNDED}, "shovel": FROM_QUEUE | {"dest-uri": "amqp://site"}},
        {"queues": {"q": BOUNDED, "retry": RETRY}, "bound_to": "other"},
        {"connected_shovels": {READER}},
        {"connected_shovels": {WRITER}, "shovel": FROM_QUEUE},
        {"connected_shovels": {WRITER}, "vhost": "other"},
        {
            "queues": {
                "q": QueueState(gets=1, policy={"max-length": 1, "overflow": "reject-publish"})
            }
        },
        {"queues": {"q": QueueState(is_auto_delete=True)}},
        {"queues": {"q": EXCLUSIVE}, "bound_to": "celeryev"},
        {"queues": {"q": EXCLUSIVE}, "bound_to": "reply.celery.pidbox"},
        {"queues": {"amq.gen-1": EXCLUSIVE}, "bound_to": "e", "shovel": FROM_EXCHANGE},
        {"queues": {"shovel.s.1": SHOVELS_OWN}, "bound_to": "e", "shovel": FROM_EXCHANGE},
        {"queues": STREAM, "shovel": FROM_QUEUE},
        {"shovel": FROM_QUEUE | REMOTE, "vhost": "/"},
        {"queues": {"1.reply.celery.pidbox": EXCLUSIVE}},
        {"exchanges": [RANDOM]},
        {"parameters": [UPSTREAM], "rabbitmq_parameters": [UPSTREAM, NAMESAKE | {"name": "b"}]},
        {"parameters": [SET], "rabbitmq_parameters": [SET, NAMESAKE], "is_rollback": True},
    ],
)
def test_a_safe_run_is_not_refused(estate):
    assert refused_runs(**estate) == [False, False, False]


@pytest.mark.parametrize(
    "estate",
    [
        {"queues": {"q": QueueState(arguments={"x-expires": 1})}},
        {"queues": {"q": QueueState(consumers=1, policy=TIGHT)}},
        {"queues": {"q": QueueState(are_consumers_known=False, policy=TIGHT)}},
        {"queues": {"q": QueueState(gets=1, arguments={"x-max-length": 1})}},
        {"queues": {f"q{n}": CONSUMED for n in range(1001)}},
        {"queues": {"q": CONSUMED}, "parameters": [LIMIT], "client_counts": {"/": 2}},
        {"queues": {"q": QueueState(gets=1)}, "is_rollback": True, "has_statistics": False},
        {"queues": {"q": UNSEEN_DELAY}},
        {"queues": {"q": QueueState("quorum", consumers=1, delivery_limit=0)}},
        {"queues": {"out": BOUNDED}, "shovel": FROM_QUEUE | REMOTE},
        {"queues": {"q": BOUNDED}, "bound_to": "e", "policies": [FEDERATED]},
        {"queues": {"q": REJECTING, "retry": RETRY}, "bound_to": "e"},
        {"queues": {"q": BOUNDED, "retry": QueueState(policy={"dead-letter-exchange": ""})}},
        {
            "queues": {"q": BOUNDED, "retry": RETRY},
            "bound_to": "other",
            "exchanges": [DIRECT | {"arguments": {"alternate-exchange": "other"}}],
        },
        {
            "queues": {"q": BOUNDED},
            "bound_to": "e",
            "exchanges": [DIRECT | {"type": "x-delayed-message"}],
        },
        {"connected_shovels": {WRITER}},
        {"connected_shovels": {READER}, "queues": STREAM},
    ],
)
def test_follow_is_refused_if_switching_under_traffic_could_lose_messages(estate):
    assert refused_runs(**estate) == [True, False, False]


@pytest.mark.parametrize(
    "estate",
    [
        {"queues": {"q": EXCLUSIVE}},
        {"queues": {"shovel.s.1": SHOVELS_OWN}, "bound_to": "e"},
        {"queues": {"q": QueueState(is_auto_delete=True, is_durable=False)}},
        {"queues": {"q": QueueState(is_auto_delete=True)}, "bound_to": "e"},
        {"queues": {"q": QueueState(is_auto_delete=True, are_consumers_known=False)}},
        {"queues": {"q": QueueState(arguments={"x-internal-purpose": "federation"})}},
        {
            "queues": {"amq.gen-1": EXCLUSIVE, "amq.gen-2": EXCLUSIVE},
            "bound_to": "e",
            "shovel": FROM_EXCHANGE,
        },
        {"shovel": FROM_EXCHANGE | REMOTE},
        {"parameters": [UPSTREAM], "rabbitmq_parameters": [NAMESAKE], "vhost": "/"},
        {"parameters": [UPSTREAM, NAMESAKE], "is_rollback": True},
        {"parameters": [SET], "rabbitmq_parameters": [NAMESAKE], "is_rollback": True},
        {"shovel": FROM_QUEUE | REMOTE | {"src-consumer-args": {"x-stream-offset": 0}}},
        {"queues": STREAM, "shovel": FROM_QUEUE, "is_rollback": True},
        {"exchanges": [DIRECT], "delayed_counts": {("/", "e"): None}},
    ],
)
def test_an_offline_object_needs_stopped_clients(estate):
    assert refused_runs(**estate) == [True, True, False]


@pytest.mark.parametrize(
    "estate",
    [
        {"queues": {"q": QueueState("future")}},
        {"exchanges": [RANDOM], "policies": [DEAD_LETTERS]},
        {"exchanges": [DIRECT], "destination_definitions": {"exchanges": [RANDOM]}},
        {"policies": [{"pattern": "("}]},
        {"shovel": FROM_QUEUE | {"dest-protocol": "amqp10"}},
        {"shovel": FROM_QUEUE | {"future-key": 1}},
        {"shovel": FROM_QUEUE | {"src-delete-after": 5}},
        {"shovel": FROM_QUEUE | {"dest-uri": "amqp:///other"}, "vhost": "/"},
        {"shovel": FROM_QUEUE, "is_rollback": True, "rabbitmq_shovels": None},
        {"rabbitmq_shovels": [{"name": "s", "type": "static"}]},
    ],
)
def test_an_unsupported_object_refuses_every_run(estate):
    assert refused_runs(**estate) == [True, True, True]


@pytest.mark.parametrize(
    ("rival", "applied", "is_refused"),
    [
        ({}, "b", True),
        ({}, None, True),
        ({}, "a", False),
        ({"priority": 1}, "b", False),
        ({"definition": {"dead-letter-exchange": "e", "queue-mode": "lazy"}}, "b", False),
    ],
)
def test_a_tie_between_policies_is_refused_if_it_may_change_their_effect(
    rival, applied, is_refused
):
    other = DEAD_LETTERS | {"name": "b", "definition": {"max-length": 5}} | rival
    estate = {"policies": [DEAD_LETTERS | {"name": "a"}, other], "exchanges": [DIRECT]}
    rows = {("queue", ("/", "q")): {"policy": applied}}
    assert refused_runs({"q": QueueState()}, rabbitmq_objects=rows, **estate) == [is_refused] * 3


@pytest.mark.parametrize("is_rollback", [False, True])
@pytest.mark.parametrize("overflow", ["drop-head", "reject-publish"])
@pytest.mark.parametrize(("length", "is_refused"), [(50, False), (7_999_000, True), (None, True)])
def test_a_huge_limit_matters_only_if_it_may_be_near(length, is_refused, overflow, is_rollback):
    policy = {"max-length": 8_000_000, "overflow": overflow}
    queues = {"q": QueueState(consumers=1, messages=length, policy=policy), "retry": RETRY}
    assert refused_runs(queues, "e", is_rollback=is_rollback) == [is_refused, False, False]


@pytest.mark.parametrize("policies", [[], [FEDERATED]])
def test_only_a_federated_exchange_needs_a_cluster_name(policies):
    facts = {"has_cluster_name": False, "rabbitmq_objects": {("exchange", QueueKey("/", "e")): {}}}
    assert refused_runs(parameters=[UPSTREAM], policies=policies, **facts) == [bool(policies)] * 3


@pytest.mark.parametrize(
    ("here", "there", "may_reject"),
    [(3000, 0, False), (4_000_000, 3_500_000, True), (3000, None, True)],
)
def test_a_rollback_expects_rejections_only_near_the_limit(here, there, may_reject):
    policy = {"max-length": 8_000_000, "overflow": "reject-publish"}
    for own, other in ((policy, {}), ({}, policy)):
        source = QueueState(messages=here, policy=own)
        assert source.may_be_rejected_by(QueueState(messages=there, policy=other)) == may_reject


@pytest.mark.parametrize(("version", "names"), [((4, 3), ["app"]), ((4, 4), [])])
def test_a_rollback_names_the_users_whose_hash_rabbitmq_cannot_read(version, names):
    users = [{"name": "app", "password_hash": PBKDF2_HASH}]
    definitions = {"users": users, "parameters": [], "exchanges": [], "policies": []}
    plan = Plan(
        definitions=definitions,
        source_queues={},
        destination_queues={},
        user="",
        missing_types=set(),
        routes=set(),
    )
    survey = Survey(
        plan=plan,
        is_rollback=True,
        vhost="",
        destination_definitions={"exchanges": []},
        rabbitmq_shovels=[],
        has_statistics=True,
        delayed_counts={},
        rabbitmq_version=version,
    )
    assert [risk.key.name for risk in survey.risks()] == names
