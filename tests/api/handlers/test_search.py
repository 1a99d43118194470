"""Finding, counting, deleting and delivering messages through the HTTP API."""

from decimal import Decimal
from itertools import count
from types import SimpleNamespace

import pika
import pytest

from amqbroker.testing import broker, cluster
from tests.support.admin.api import Api
from tests.support.history import MANAGEMENT
from tests.support.polling import wait_until

EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}
RETRIES = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 600_000}
HOUR_MS = 3_600_000
VHOSTS = (f"search-{number}" for number in count())


class Site:
    """A new virtual host, with an AMQP connection and an API client."""

    def __init__(self, api, url=None, name="worker-7"):
        self.api, self.vhost = api, next(VHOSTS)
        api.put(f"vhosts/{self.vhost}", {})
        api.put(f"permissions/{self.vhost}/guest", EVERYTHING)
        parameters = pika.URLParameters(url or api.running.url)
        parameters.virtual_host = self.vhost
        parameters.client_properties = {"connection_name": name}
        self.connection = pika.BlockingConnection(parameters)
        self.channel = self.connection.channel()
        self.channel.confirm_delivery()

    def fill(self, queue, *ids, headers=None, **arguments):
        self.channel.queue_declare(queue, durable=True, arguments=arguments)
        for each in ids:
            properties = pika.BasicProperties(delivery_mode=2, message_id=each, headers=headers)
            self.channel.basic_publish("", queue, f"body {each}", properties)

    def schedule(self, **delays_ms):
        arguments = {"x-delayed-type": "fanout"}
        self.channel.exchange_declare(
            "later", "x-delayed-message", False, True, arguments=arguments
        )
        self.fill("due")
        self.channel.queue_bind("due", "later")
        for each, delay in delays_ms.items():
            properties = pika.BasicProperties(
                delivery_mode=2, message_id=each, headers={"x-delay": delay}
            )
            self.channel.basic_publish("later", "k", each, properties)

    def ask(self, path, **fields):
        kind, _, rest = path.partition("/")
        return self.api.ask("POST", f"{kind}/{self.vhost}/{rest}".rstrip("/"), fields)

    def post(self, path, **fields):
        status, document = self.ask(path, **fields)
        assert status == 200, document
        return document

    def find(self, where="", **fields):
        return self.post("search", where=where, **fields)["messages"]

    def ids(self, where="", **fields):
        return [each["properties"]["message_id"] for each in self.find(where, **fields)]

    def counts(self, by, where=""):
        groups = self.post("search/count", by=by, where=where)["groups"]
        return {group["value"]: group["messages"] for group in groups}


@pytest.fixture
def site(api):
    found = Site(api)
    with found.connection:
        yield found


def test_a_search_says_where_each_message_is_and_why(site):
    site.schedule(scheduled=HOUR_MS)
    site.fill("jobs", "held", "retried", "ready", **RETRIES)
    site.fill("log", "logged", **{"x-queue-type": "stream"})
    site.channel.basic_get("jobs")
    site.channel.basic_nack(site.channel.basic_get("jobs")[0].delivery_tag)
    site.fill("jobs", **RETRIES)  # The reply shows that the broker has processed the nack.
    scheduled, held, retried, ready, logged = site.find()
    assert (scheduled["state"], scheduled["delayed_exchange"]) == ("scheduled", "later")
    assert 3000 < scheduled["due_in_s"] <= 3601
    assert (held["queue"], held["state"]) == ("jobs", "unacknowledged")
    holder = {"host": "127.0.0.1", "user": "guest", "client": "worker-7"}
    assert held["holder"].items() >= holder.items()
    assert (retried["state"], retried["delivery_count"]) == ("delayed", 1)
    assert 0 < retried["due_in_s"] <= 600
    assert ready["why"] == "waits because the queue has no consumers"
    assert (logged["queue"], logged["offset"], logged["payload"]) == ("log", 0, "body logged")
    assert site.counts("state") == {"ready": 2, "scheduled": 1, "delayed": 1, "unacknowledged": 1}
    assert site.ids("state:scheduled,delayed") == ["scheduled", "retried"]


def test_filters_match_ids_text_and_age_but_not_bcc(site):
    site.fill("q", "a", "ab")
    site.fill("q", "c", headers={"id": "a", "BCC": ["secret"]})
    old = pika.BasicProperties(message_id="old", correlation_id="a", timestamp=1_000_000_000)
    site.channel.basic_publish("", "q", "", old)
    assert site.ids("id:a") == ["a", "c", "old"]
    assert site.ids("message_id:a") == ["a"]
    assert site.ids("correlation_id:a") == site.ids("older_than:1d") == ["old"]
    assert site.ids("newer_than:1d") == site.ids("body") == ["a", "ab", "c"]
    assert site.ids('body:"y a"') == ["a", "ab"]
    assert site.ids("secret") == site.ids("BCC:=null") == []
    peek = {"count": 5, "ackmode": "ack_requeue_true", "encoding": "auto"}
    (found,) = site.post("queues/q/get", **peek, where={"headers": {"id": "a"}})
    assert found["payload"] == "body c"


def test_the_cursor_pages_through_all_queues(site):
    site.schedule(s1=HOUR_MS, s2=HOUR_MS // 10, s3=HOUR_MS // 10)
    site.fill("a", *"abcde")
    site.fill("b", *"fg")
    pages, cursor = [], ""
    while cursor is not None:
        page = site.post("search", count=2, cursor=cursor)
        pages.append("".join(each["properties"]["message_id"] for each in page["messages"]))
        cursor = page["cursor"]
        assert page["total"] == 10
    assert pages == ["s1s2", "s3a", "bc", "de", "fg"]


def test_messages_are_counted_by_header_and_dead_letter_reason(site):
    site.fill("dead", "plain")
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead", "x-max-length": 1}
    site.fill("q", *"abc", headers={"task": "mail", "try": 2}, **dead)
    site.channel.basic_reject(site.channel.basic_get("q")[0].delivery_tag, requeue=False)
    expected = {"maxlen": 2, "rejected": 1, None: 1}
    wait_until(lambda: site.counts("reason") == expected, "all dead letters have arrived")
    assert site.counts("header:task") == {"mail": 3, None: 1}
    assert site.counts("header:try", "reason:maxlen") == {2: 2}


def test_results_are_deleted_moved_and_delivered_by_ref(site):
    site.fill("q", "held", "retried", "waits", *"abc", **RETRIES)
    site.channel.basic_get("q")
    for _ in range(2):
        site.channel.basic_nack(site.channel.basic_get("q")[0].delivery_tag)
    site.fill("other")
    refs = {each["properties"]["message_id"]: each["ref"] for each in site.find()}
    deleted = site.post("queues/q/delete-messages", where={"ref": [refs["held"], refs["b"]]})
    assert deleted == {"messages": 1, "in_flight": 1, "warning": "", "ids": ["b"]}
    assert (
        site.post("queues/q/move", destination="other", where=f"ref:{refs['a']}")["messages"] == 1
    )
    assert site.post("queues/q/deliver-now", where=f"ref:{refs['retried']}")["messages"] == 1
    stale = refs["c"][:-8] + "0" * 8
    assert site.post("queues/q/delete-messages", where=f"ref:{stale}")["messages"] == 0
    assert site.ids("state:ready") == ["a", "retried", "c"]
    assert site.api.get(f"queues/{site.vhost}/q")["ledger"]["removed"] == {"deleted": 1, "moved": 1}


def cancel_one_and_deliver_one(site):
    site.schedule(kept=HOUR_MS, cancelled=HOUR_MS, early=HOUR_MS // 10)
    done = {"messages": 1, "in_flight": 0, "warning": ""}
    assert site.post("exchanges/later/delete-messages", where="id:cancelled") == done
    assert site.post("exchanges/later/deliver-now", where="id:early") == done
    wait_until(lambda: site.ids(queue="due") == ["early"], "the message is routed")
    wait_until(lambda: site.ids(exchange="later") == ["kept"], "its delay queue has released it")
    assert site.find(queue="due")[0]["properties"]["headers"] == {"x-delay": -HOUR_MS // 10}


def test_a_scheduled_message_can_be_cancelled_or_delivered_early(site):
    cancel_one_and_deliver_one(site)


def test_a_user_searches_and_changes_only_readable_objects(site):
    site.schedule(scheduled=HOUR_MS)
    site.fill("open", "a")
    site.fill("secret", "b")
    site.channel.queue_declare("open-exclusive", exclusive=True)
    site.channel.basic_publish("", "open-exclusive", "c")
    site.api.put(f"permissions/{site.vhost}/management", {**EVERYTHING, "read": "^open"})
    site.api = site.api.as_user("management")
    assert site.ids() == ["a"]
    assert site.post("search")["unreadable"] == 3
    assert sorted(site.post("search")["unreadable_names"]) == ["later", "open-exclusive", "secret"]
    assert site.counts("queue") == {"open": 1}
    assert site.ask("search", queue="secret")[0] == site.ask("search", exchange="later")[0] == 401
    for resource in ("queues/secret", "exchanges/later"):
        for action in ("delete-messages", "deliver-now"):
            assert site.ask(f"{resource}/{action}", where="id:b")[0] == 401


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "fields", "why"),
    [
        ("search", {"filter": "id:1"}, "unknown field 'filter'"),
        ("search", {"where": "colour:red"}, "unknown filter 'colour:'"),
        ("search", {"where": {"colour": "red"}}, "cannot be selected by 'colour'"),
        ("search", {"where": "state:lost"}, "state must be one of"),
        ("search", {"where": "older_than:soon"}, "must be a duration"),
        ("search", {"where": "ref:1"}, "not the ref of a search result"),
        ("search", {"where": "x-match=any"}, "cannot be selected by the header"),
        ("search", {"where": {"id": "\ud800"}}, "lone surrogate"),
        ("search", {"cursor": "bm8="}, "the cursor is not"),
        ("search", {"count": 1001}, "count must be a number from 1"),
        ("search", {"exchange": "amq.topic"}, "not a delayed-message exchange"),
        ("search/count", {"by": "colour"}, "cannot count by 'colour'"),
        ("queues/q/delete-messages", {"where": ""}, "a deletion needs a filter"),
        ("queues/q/delete-messages", {"where": {"headers": {}}}, "a deletion needs a filter"),
        ("queues/q/delete-messages", {"where": {"id": ""}}, "must not be empty"),
        ("queues/log/delete-messages", {"where": "id:a"}, "only retention removes them"),
        ("queues/q/move", {"destination": "log", "were": "id:b"}, "unknown field 'were'"),
        (
            "queues/q/get",
            {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto", "where": "id:b"},
            "where requires ackmode",
        ),
    ],
)
def test_an_invalid_request_is_refused_and_changes_nothing(site, path, fields, why):
    site.fill("q", "a")
    site.fill("log", **{"x-queue-type": "stream"})
    status, document = site.ask(path, **fields)
    assert (status, why in document["reason"]) == (400, True), document
    assert site.ids() == ["a"]


def become_worker(site, name):
    """Consume the queues from which a Celery worker receives commands and replies."""
    for queue in (f"{name}.celery.pidbox", "7.reply.celery.pidbox"):
        site.channel.queue_declare(queue, exclusive=True)
        site.channel.basic_consume(queue, print)


@pytest.mark.long
def test_any_node_searches_and_changes_the_whole_cluster():
    management = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}
    with cluster(3, management=management) as nodes:
        ports = [nodes._nodes[number].wait().http_listeners[0]["port"] for number in range(3)]
        apis = [Api(SimpleNamespace(management_url=f"http://127.0.0.1:{port}")) for port in ports]
        site = Site(apis[0], nodes.urls[0], name="")
        with site.connection:
            cancel_one_and_deliver_one(site)
            apis[2].put(f"queues/{site.vhost}/remote", {"durable": True})
            site.fill("remote", "held", "b")
            site.channel.basic_get("remote")
            become_worker(site, "worker-7")
            site.api = apis[1]
            (held,) = site.find("id:held")
            assert (held["holder"]["client"], held["holder"]["user"]) == ("worker-7", "guest")
            assert site.post("queues/remote/delete-messages", where="id:b")["messages"] == 1
        nodes.stop(2)
        wait_until(lambda: site.ids() == ["kept", "early"], "the other queues have leaders")
        assert any("queue 'remote'" in each for each in site.post("search")["problems"])


def test_a_result_names_the_rate_limit_that_holds_it_back(site):
    limits = {
        "all": {"x-delivery-rate": "1/h"},
        "each": {"x-group-header": "customer", "x-group-delivery-rate": "1/h"},
    }
    for queue, arguments in limits.items():
        site.fill(queue, "first", "second", headers={"customer": "ann"}, **arguments)
        for _ in range(2):
            site.channel.basic_get(queue, auto_ack=True)
    assert [each["why"] for each in site.find()] == [
        "waits because the rate limit of 1/h is reached",
        "waits in group 'ann' because the rate limit of 1/h per group is reached",
    ]


def test_a_header_condition_matches_numbers_and_booleans_as_they_are_shown(site):
    for name, value in {"a": 1, "b": "1", "c": True, "d": Decimal("3.50"), "e": 11}.items():
        site.fill("q", name, headers={"n": value})
    found = [site.ids(where) for where in ("n=1", "n:=1", 'n="1"', "n=true", "n=3.5", "m=1")]
    assert found == [["a", "b"], ["a"], ["b"], ["c"], ["d"], []]
    assert site.ids("n=True") == ["c"]
    assert len(site.post("search/count", by="header:n")["groups"]) == 5


def test_a_celery_countdown_is_explained(site):
    eta = {"eta": "2200-01-01T00:00:00+00:00"}
    delay = {"x-message-ttl": HOUR_MS, "x-dead-letter-exchange": "next"}
    site.fill("celery_delayed_11", "native", headers=eta, **delay)
    site.fill("tasks", "held", headers=eta)
    site.fill("tasks", "odd", headers={"eta": "soon"})
    site.channel.basic_get("tasks")
    assert [(each["why"], each["due_in_s"] is not None) for each in site.find()] == [
        ("waits in a delay queue, and is routed on when it expires", True),
        ("is held by its worker until its ETA", True),
        ("waits because the queue has no consumers", False),
    ]
    refused = site.post("queues/celery_delayed_11/deliver-now", where="id:native")
    assert "cannot be ended" in refused["warning"]


# The crash must come before the broker records the age of its messages.
@pytest.mark.long
def test_newer_than_spares_the_messages_of_unknown_age_after_a_crash(tmp_path):
    with broker(data_dir=tmp_path, management=MANAGEMENT) as running:
        site = Site(Api(running))
        with site.connection:
            site.fill("q", "old")
        running.kill()
        running.restart()
        site.api = Api(running)
        message = {"routing_key": "q", "payload": "", "payload_encoding": "string"}
        site.post("exchanges/amq.default/publish", **message, properties={})
        deleted = site.post("queues/q/delete-messages", where="newer_than:5m")
        assert (deleted["messages"], site.ids()) == (1, ["old"])
        assert "their age is unknown" in deleted["warning"]
        assert deleted["warning"] in site.post("search", where="older_than:5m")["problems"][0]
        assert site.post("search", where="older_than:5m id:other")["problems"] == []
        site.api.put(f"queues/{site.vhost}/other", {})
        moved = site.post("queues/q/move", destination="other", where="newer_than:5m")
        assert (moved["messages"], moved["warning"]) == (0, deleted["warning"])


def test_an_event_names_the_messages_only_to_users_who_may_read_them(site):
    site.schedule(reminder=HOUR_MS)
    site.fill("open", "public")
    site.fill("secret", "private")
    for resource, found in zip(
        ("exchanges/later", "queues/open", "queues/secret"), site.find(), strict=True
    ):
        site.post(f"{resource}/delete-messages", where={"ref": [found["ref"]]})
    site.api.put(f"permissions/{site.vhost}/management", {**EVERYTHING, "read": "^open"})

    def named(api, text, count=9):
        found = api.get(f"events?vhost={site.vhost}&text={text}&count={count}")
        return [(each["name"], each["details"].get("ids")) for each in found]

    everything = [("secret", ["private"]), ("open", ["public"]), ("later", ["reminder"])]
    assert named(site.api, "delete_") == everything
    limited = site.api.as_user("management")
    assert named(limited, "delete_") == [("secret", None), ("open", ["public"]), ("later", None)]
    assert named(limited, "private") == []
    assert named(limited, "ref", count=1) == [("open", ["public"])]
    site.post("queues/secret/delete-messages", where="routing_key:patient.7")
    assert named(site.api, "patient") == [("secret", None)]
    for stranger in (limited, site.api.as_user("administrator")):
        found = stranger.get(f"events?vhost={site.vhost}")
        assert ("patient" in str(found), found[0]["details"]["withheld"]) == (False, ["where"])


@pytest.mark.long
def test_newer_than_spares_the_messages_from_before_a_failover():
    with cluster(3, management=MANAGEMENT) as nodes:
        port = nodes._nodes[0].wait().http_listeners[0]["port"]
        api = Api(SimpleNamespace(management_url=f"http://127.0.0.1:{port}"))
        site = Site(api, nodes.urls[2])
        with site.connection:
            site.fill("q", "old", **{"x-queue-type": "quorum"})
        assert site.ids("newer_than:5m") == ["old"]
        nodes.stop(2)
        wait_until(lambda: site.ids() == ["old"], "the queue has a new leader")
        assert site.ids("newer_than:5m") == []


def test_every_use_of_a_filter_reports_compressed_bodies(site):
    for number in range(12):
        site.fill(f"q{number}", "packed", headers={"compression": "application/x-gzip"})
    first, *_, last = site.post("search", where="hidden")["problems"]
    assert ("queue 'q0'" in first, "compressed bodies" in first, last) == (True, True, "and 2 more")
    for action, fields in (("delete-messages", {}), ("move", {"destination": "q1"})):
        done = site.post(f"queues/q0/{action}", where="hidden", **fields)
        assert done["warning"].count("compressed bodies") == 1
    peek = {"count": 5, "ackmode": "ack_requeue_true", "encoding": "auto", "where": "hidden"}
    assert "compressed bodies" in site.ask("queues/q0/get", **peek)[1]["reason"]
    site.fill("q0", "hidden")
    assert len(site.post("queues/q0/get", **peek)) == 1


@pytest.mark.parametrize("wait", [True, False])
def test_the_event_of_a_replay_names_its_destinations(site, wait):
    site.fill("dead")
    names = [f"q{number}" for number in range(11)]
    for name in names:
        site.fill(name, "a", **{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        site.channel.basic_reject(site.channel.basic_get(name)[0].delivery_tag, requeue=False)
    wait_until(lambda: len(site.ids(queue="dead")) == 11, "all dead letters have arrived")
    site.post("queues/dead/move", destination="", wait=wait)
    timeline = f"events?vhost={site.vhost}&queue=q0&text=move_"
    wait_until(lambda: site.api.get(timeline), "the replay has ended")
    details = site.api.get(timeline)[0]["details"]
    assert (details["destinations"], details["other_destinations"]) == (names[:10], 1)
