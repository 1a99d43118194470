"""The queue of a shovel from an exchange lasts exactly as long as the shovel's definition."""

import pytest
from pamqp.commands import Basic, Exchange

from amqbroker.management import links, parameters
from amqbroker.management.access import users, vhosts
from amqbroker.management.definitions.export import export_items
from amqbroker.management.errors import ManagementError
from amqbroker.management.policies import set_policy
from amqbroker.transfer.relay.spec import LinkId
from amqbroker.transfer.shovels.own_queue import is_shovel_queue, own_queue_name
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.versions import PREVIOUS_VERSION, run_version
from tests.support.default_node import hash_of
from tests.support.links.network import controller_of, nodes_of
from tests.support.links.sites import FAR, LOCAL, Sites, imitate_rabbitmq, numbers, shovel_value
from tests.support.transports import NodeBroker

DAY_S = 24 * 3600
GENERATED = r"^amq\.gen"
READABLE = r"^(amq\.gen.*|news|amq\.direct|in)$"
PERSISTENT = Basic.Properties(delivery_mode=2)


class Scene(Sites):
    """A shovel on `here` from the exchange `news` of the site `origin`, to `sink` on `here`."""

    def __init__(self, origin, here=None):
        super().__init__(here)
        self.origin = origin
        self.keys = {
            "src_uri": LOCAL if origin == "here" else FAR,
            "src_queue": None,
            "src_exchange": "news",
            "src_exchange_key": "a",
            "dest_uri": LOCAL,
            "dest_queue": None,
            "dest_exchange": "sink",
        }
        self.channel(origin).declare_exchange("news", "direct", durable=True)

    @property
    def broker(self):
        return controller_of(self.sites["here"])

    def define(self, author="", **keys):
        self.keys |= keys
        self.push(author, **self.keys)
        self.advance(1)

    def pause(self, is_paused=True):
        parameters.set_paused(self.broker, "/", "shovel", "s", is_paused)
        self.advance(1)

    def delete(self):
        parameters.clear_parameter(self.broker, "/", "shovel", "s")

    def publish(self, bodies, key="a", exchange="news"):
        self.send(self.channel(self.origin), bodies, key, exchange=exchange, properties=PERSISTENT)

    def open_destination(self):
        channel = self.channel("here")
        channel.declare_queue("out", durable=True)
        channel.declare_exchange("sink", "fanout", durable=True)
        channel.bind("out", "sink")

    def received(self):
        self.advance(6)
        return self.channel("here").get_bodies("out")

    def own_queues(self):
        queues = controller_of(self.sites[self.origin]).all_queues()
        return [queue for queue in queues if is_shovel_queue(queue.arguments)]

    def restrict(self, *patterns, name="u"):
        """Give the source a user with these permissions."""
        broker = controller_of(self.sites[self.origin])
        if broker.users.get(name) is None:
            users.add_user(broker, name, hash_of("p"))
        users.set_permissions(broker, "/", name, *patterns)
        self.keys["src_uri"] = f"amqp://{name}:p@" + ("far" if self.origin == "far" else "")


@pytest.fixture(
    params=["here", "far", "rabbitmq", "here, restricted", "rabbitmq, restricted"],
)
def scene(request):
    scene = Scene("here" if "here" in request.param else "far")
    if "rabbitmq" in request.param:
        imitate_rabbitmq(scene.sites["far"])
    if "restricted" in request.param:
        scene.restrict(GENERATED, GENERATED, READABLE)
    return scene


def restart_shovel(scene):
    relay = scene.sites["here"].node.relay
    links.restart(relay, *relay.specs())


INTERRUPTIONS = {
    "edit": lambda scene: scene.define(src_prefetch_count=3),
    "pause": lambda scene: (scene.pause(), scene.pause(False)),
    "restart": restart_shovel,
    "connection": lambda scene: scene.cut(),
    "stop": lambda scene: scene.sites["here"].restart(clean=True),
    "crash": lambda scene: scene.sites["here"].restart(clean=False),
    "source restart": lambda scene: scene.sites[scene.origin].restart(clean=True),
}


@pytest.mark.parametrize("interruption", INTERRUPTIONS)
def test_waiting_messages_outlast_an_interruption(scene, interruption):
    scene.define()
    scene.publish(numbers(8))
    INTERRUPTIONS[interruption](scene)
    scene.open_destination()
    assert scene.received() == numbers(8)


def test_messages_that_a_full_destination_has_rejected_outlast_an_edit(scene):
    scene.here.declare_queue("full", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
    scene.define(dest_exchange=None, dest_queue="full")
    scene.publish(numbers(8))
    scene.define(dest_queue="out")
    assert scene.received() == numbers(8)


def test_a_paused_shovel_collects_messages(scene):
    scene.open_destination()
    scene.define()
    scene.pause()
    scene.publish(numbers(10))
    assert scene.received() == []
    scene.pause(False)
    assert scene.received() == numbers(10)
    assert scene.status.own_queue == scene.own_queues()[0].name


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize(("exchange", "key"), [("news", "b"), ("amq.direct", "a")])
def test_a_new_binding_replaces_the_old_one_and_keeps_its_messages(scene, is_paused, exchange, key):
    scene.define()
    scene.publish([b"waiting"])
    scene.pause(is_paused)
    scene.define(src_exchange=exchange, src_exchange_key=key)
    scene.publish([b"stale"])
    scene.publish([b"new"], key, exchange)
    scene.open_destination()
    scene.pause(False)
    assert scene.received() == [b"waiting", b"new"]


def test_bindings_that_were_replaced_while_the_source_was_unreachable_are_removed():
    scene = Scene("far")
    scene.open_destination()
    scene.define()
    scene.unreachable.add("far")
    scene.cut()
    for key in "bac":
        scene.define(src_exchange_key=key)
    scene.sites["here"].restart(clean=True)
    scene.unreachable.clear()
    scene.advance(2)
    for key in "abc":
        scene.publish([key.encode()], key)
    assert scene.received() == [b"c"]


def test_waiting_messages_are_forwarded_after_their_exchange_is_deleted(scene):
    scene.define()
    scene.publish([b"m"])
    scene.pause()
    scene.channel(scene.origin).call(Exchange.Delete(exchange="news"), Exchange.DeleteOk)
    scene.open_destination()
    scene.pause(False)
    assert scene.received() == [b"m"]
    assert "no exchange 'news'" in scene.status.reason


@pytest.mark.parametrize("is_paused", [False, True])
def test_the_queue_ends_with_the_shovel(scene, is_paused):
    scene.define()
    scene.publish([b"m"])
    scene.pause(is_paused)
    scene.delete()
    assert len(scene.own_queues()) == (scene.origin == "far")
    scene.advance(2)
    assert scene.own_queues() == []
    assert not scene.sites["here"].node.relay.is_active


def test_the_queue_ends_with_a_shovel_that_deletes_itself(scene):
    scene.define(src_delete_after=2)
    scene.publish(numbers(3))
    scene.open_destination()
    assert (scene.received(), scene.own_queues()) == (numbers(2), [])


def test_the_queue_ends_with_the_shovels_virtual_host(scene):
    vhosts.add_vhost(scene.broker, "other")
    parameters.set_parameter(scene.broker, "other", "shovel", "s", shovel_value(**scene.keys))
    scene.advance(1)
    assert len(scene.own_queues()) == 1
    vhosts.delete_vhost(scene.broker, "other")
    assert len(scene.own_queues()) == (scene.origin == "far")
    scene.advance(2)
    assert scene.own_queues() == []


@pytest.mark.parametrize("count", [0, 2])
def test_another_source_ends_the_queue_unless_no_plan_could_count_its_messages(scene, count):
    scene.define()
    scene.publish(numbers(count))
    scene.define(src_exchange=None, src_exchange_key=None, src_queue="in")
    scene.publish([b"unbound"])
    is_kept = count > 0 and scene.origin == "far"
    assert [queue.ready_count() for queue in scene.own_queues()] == [count] * is_kept
    assert ("keeps 2 messages until it expires" in scene.log()) == is_kept


def test_the_queue_and_its_binding_are_not_exported(scene):
    scene.define()
    assert len(scene.own_queues()) == 1
    items = export_items(controller_of(scene.sites[scene.origin]))
    assert not [item for section, item in items if section in ("queues", "bindings")]


def test_another_address_of_the_same_broker_keeps_the_messages():
    scene = Scene("far")
    scene.define()
    scene.publish([b"old"])
    scene.define(src_uri=f"{FAR}:5673")
    scene.publish([b"new"])
    scene.open_destination()
    assert scene.received() == [b"old", b"new"]


def test_the_queue_expires_only_in_another_broker(scene):
    scene.define()
    scene.pause()
    if scene.origin == "here":
        assert "x-expires" not in scene.own_queues()[0].arguments
        return
    for days, count in ((6, 1), (2, 0)):
        scene.sites["far"].advance(days * DAY_S)
        assert len(scene.own_queues()) == count


def test_brokers_with_the_same_definitions_do_not_share_a_queue():
    scene = Scene("far")
    scene.sites["twin"] = NodeBroker()
    scene.sites["twin"].broker.random.seed("twin")
    scene.define(dest_exchange=None, dest_queue="out")
    scene.set_parameter("twin", "shovel", "s", shovel_value(**scene.keys))
    scene.publish(numbers(4))
    assert scene.received() == scene.channel("twin").get_bodies("out") == numbers(4)


@pytest.mark.parametrize("restricted", range(3))
def test_one_missing_permission_still_leaves_one_lasting_queue(scene, restricted):
    scene.restrict(*[READABLE if each == restricted else ".*" for each in range(3)])
    scene.define()
    scene.pause()
    scene.publish([b"early"])
    scene.restrict(".*", ".*", ".*")
    scene.pause(False)
    scene.open_destination()
    assert scene.received() == [b"early"]
    [queue] = scene.own_queues()
    assert queue.name.startswith("amq.gen" if scene.origin == "far" else "shovel.s.")


def authored_scene():
    """Return a local shovel whose author may only read `news` and write `sink`."""
    scene = Scene("here")
    scene.restrict("^$", "^sink$", "^news$")
    scene.keys["src_uri"] = LOCAL
    return scene


def test_an_author_needs_no_permission_for_the_queue():
    scene = authored_scene()
    scene.define("u", src_queue_args={"x-dead-letter-exchange": "sink"})
    scene.publish([b"m"])
    scene.open_destination()
    assert scene.received() == [b"m"]


@pytest.mark.parametrize("obstacle", ["exchange", "topic", "dead letters", "limit"])
def test_an_authors_other_limits_apply(obstacle):
    scene = authored_scene()
    scene.open_destination()
    if obstacle == "limit":
        scene.broker.vhosts["/"].max_queues = 0
    elif obstacle == "dead letters":
        scene.keys["src_queue_args"] = {"x-dead-letter-exchange": "news"}
    else:
        scene.keys["src_exchange"] = "amq.topic"
    if obstacle == "topic":
        users.set_permissions(scene.broker, "/", "u", "^$", "^sink$", "^amq.topic$")
        users.set_topic_permissions(scene.broker, "/", "u", "amq.topic", "^$", "^b$")
    scene.define("u")
    assert scene.own_queues() == []
    assert scene.status.state == "terminated"


def test_an_author_who_loses_the_exchange_gets_no_more_messages():
    scene = authored_scene()
    scene.open_destination()
    scene.define("u")
    users.set_permissions(scene.broker, "/", "u", "^$", "^sink$", "^$")
    scene.publish([b"secret"])
    assert scene.received() == []


def test_an_author_gets_no_other_queue_of_the_same_name():
    scene = authored_scene()
    name = own_queue_name(LinkId("shovel", "/", "s"))
    scene.here.declare_queue(name, durable=True)
    scene.here.publish(b"secret", key=name)
    scene.open_destination()
    scene.define("u")
    assert scene.received() == []
    scene.delete()
    scene.advance(2)
    assert scene.here.get_bodies(name) == [b"secret"]


def test_an_author_cannot_read_the_queue_of_another_shovel():
    scene = authored_scene()
    scene.define()
    scene.pause()
    scene.publish([b"secret"])
    scene.open_destination()
    keys = scene.keys | {"src_exchange": None, "src_exchange_key": None}
    value = shovel_value(**keys | {"src_queue": scene.own_queues()[0].name})
    scene.set_parameter("here", "shovel", "t", value, "u")
    assert scene.received() == []


def test_an_edit_gives_a_new_author_only_messages_that_they_may_read():
    scene = authored_scene()
    scene.define()
    scene.define("u", src_exchange_key="b")
    scene.define(src_exchange="amq.direct")
    scene.define(src_exchange="news")
    with pytest.raises(ManagementError, match="keeps messages for another user"):
        scene.define("u", src_exchange_key="c")


def test_a_shovel_without_a_token_gets_a_generated_queue_in_another_broker():
    scene = Scene("far")
    parameters.set_parameter(scene.broker, "/", "shovel", "s", shovel_value(**scene.keys))
    scene.broker.vhosts["/"].parameters["shovel", "s"].token = ""
    scene.advance(1)
    scene.pause()
    scene.publish([b"m"])
    scene.pause(False)
    [queue] = scene.own_queues()
    assert (queue.name[:7], queue.ready_count()) == ("amq.gen", 1)


def clustered_scene(origin):
    """Return a restricted shovel whose destination queue is not led by the controller."""
    cluster = MemoryCluster()
    scene = Scene(origin, cluster)
    scene.restrict(GENERATED, GENERATED, READABLE)
    node = next(each for each in cluster.nodes.values() if each.broker is not scene.broker)
    scene.broker.create_queue(scene.broker.vhosts["/"], "out", True, False, 0, {}, node.name)
    scene.advance(1)
    assert scene.broker.vhosts["/"].queues["out"].leader == node.name
    scene.keys |= {"dest_exchange": None, "dest_queue": "out"}
    return scene, cluster


@pytest.mark.long
@pytest.mark.parametrize("origin", ["here", "far"])
def test_a_restricted_users_queue_lasts_in_a_cluster(origin):
    scene, _ = clustered_scene(origin)
    scene.define()
    scene.pause()
    scene.publish(numbers(3))
    scene.pause(False)
    assert scene.received() == numbers(3)
    scene.delete()
    scene.advance(2)
    assert scene.own_queues() == []


@pytest.mark.long
@pytest.mark.parametrize("origin", ["here", "far"])
def test_beside_an_older_node_a_restricted_user_gets_an_exclusive_queue(origin):
    scene, cluster = clustered_scene(origin)
    leader = scene.broker.vhosts["/"].queues["out"].leader
    older = next(
        n for n, x in cluster.nodes.items() if n != leader and x.broker is not scene.broker
    )
    run_version(cluster, older, PREVIOUS_VERSION)
    scene.define()
    scene.publish(numbers(3))
    assert (scene.received(), scene.own_queues()) == (numbers(3), [])
    assert cluster.nodes[leader].node.relay.has_links()


@pytest.mark.long
@pytest.mark.parametrize("origin", ["here", "far"])
def test_waiting_messages_follow_the_link_to_another_node(origin):
    cluster = MemoryCluster()
    scene = Scene(origin, cluster)
    set_policy(scene.broker, "/", "ha", "", {"ha-mode": "all"})
    scene.define()
    scene.publish(numbers(8))
    [runner] = [node for node in nodes_of(cluster) if node.node.relay.has_links()]
    runner.stop()
    scene.advance(10)
    scene.open_destination()
    assert scene.received() == numbers(8)
    scene.delete()
    scene.advance(2)
    assert scene.own_queues() == []
