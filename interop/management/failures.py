"""Browser tests on a cluster whose nodes are killed."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from interop.broker import DEFAULT_COMMAND, started
from interop.cluster import cluster_section, running_zookeeper
from interop.management.api import Api
from interop.management.browser import Page
from tests.support.polling import wait_until
from tests.support.ports import free_port
from tests.support.process import BrokerProcess

NAMES: Final = ("a", "b", "c")
MOVED: Final = 500


class Cluster(NamedTuple):
    """The API of node `a`, which serves the page, and the process of node `c`."""

    api: Api
    victim: BrokerProcess


@contextmanager
def running_cluster() -> Iterator[Cluster]:
    """Start ZooKeeper and three nodes."""
    ports = [free_port() for _ in NAMES]
    with TemporaryDirectory(prefix="management-") as folder, ExitStack() as stack:
        hosts = stack.enter_context(running_zookeeper()).hosts
        for name, port in zip(NAMES, ports, strict=True):
            listeners = {"listeners": [f"127.0.0.1:{port}"], "metrics_listeners": []}
            settings = Path(folder, f"{name}.yaml")
            settings.write_text(
                f"{cluster_section(name, hosts, 3)}management: {json.dumps(listeners)}"
            )
            node = stack.enter_context(started(f"{DEFAULT_COMMAND} --config {settings}"))
        api = Api(ports[0])
        wait_until(lambda: running_count(api) == len(NAMES), "all nodes have joined")
        yield Cluster(api, node)


def running_count(api: Api) -> int:
    answer = api.ask("GET", "nodes?columns=running")
    return sum(each["running"] for each in answer.document) if answer.status == 200 else 0


def declare_queues(api: Api) -> None:
    """Put three queues on node `c`. Only `lonely` has no other replica."""
    queues: dict[str, dict[str, object]] = {
        "replicated": {"x-queue-type": "quorum"},
        "lonely": {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1},
        "unique": {"x-message-deduplication": True},
    }
    for name, arguments in queues.items():
        api.put(f"queues/%2F/{name}", {"durable": True, "arguments": arguments, "node": "c"})
    api.fill("replicated", MOVED, **queues["replicated"])
    api.fill("lonely", 7, **queues["lonely"])
    api.put("queues/%2F/target", {"durable": True, "node": "a"})


def healthy_cluster(page: Page, _cluster: Cluster) -> None:
    """A queue on another node shows its replicas and its plan, and admits to unseen duplicates."""
    page.see("3 of 3 nodes up", "header")
    page.show("queues/%2F/replicated?tab=replicas")
    page.wait("document.querySelector('tbody').innerText.match(/In sync/g)?.length === 3")
    page.see("c\tLeader", "tr")
    page.press("Purge")
    page.see(f"{MOVED} messages will be dropped.", ".plan")
    page.show("queues/%2F/unique")
    page.press("Publish")
    page.confirm("Payload", "Publish")
    page.see("drops it if it is a duplicate")


def kill_during_move(page: Page, cluster: Cluster) -> None:
    """A search during the failover does not claim that the messages of a lost node are gone."""
    page.show("queues/%2F/replicated")
    page.press("Move or replay")
    page.fill(Destination_queue="target", **{"Rate limit (messages per second)": "5"})
    page.confirm(f"{MOVED} messages will be moved.", "Move")
    wait_until(lambda: cluster.api.ready("target") >= 10, "the move has run for a while")
    cluster.victim.kill()
    page.show("search?q=body:lonely")
    page.wait("/Incomplete/.test(document.querySelector('main').innerText)")
    assert "No messages match" not in page.text("main")


def after_failover(page: Page, _cluster: Cluster) -> None:
    """The replicated queue has a new leader, and its last message can be found."""
    page.show("queues/%2F/replicated?tab=replicas")
    page.see("Node c is down.", "#alarm")
    page.see("c\tMirror\tDown", "tr")
    page.show(
        f'search?queue=replicated&q=body:"replicated {MOVED - 1}"'.replace(" ", "+").replace(
            '"', "%22"
        )
    )
    page.see(f"replicated {MOVED - 1}", "summary")


def queue_that_is_down(page: Page, _cluster: Cluster) -> None:
    """A queue without a running replica is down, and its losses are unknown instead of zero."""
    page.show("queues/%2F/lonely")
    page.see("This queue is unavailable because node c is down.")
    page.show("policies/new")
    page.fill(Name="cap", Pattern="^lonely$")
    page.add_option("max-length", "1")
    page.press("Save")
    page.see("The losses of 1 queue are unknown", ".plan")
    page.see("lonely\tUnknown", ".plan tr")
    assert "No message is dropped" not in page.text(".plan")
    page.press("Cancel")


def interrupted_move(page: Page, cluster: Cluster) -> None:
    """The returning node reports the move that its crash has ended, which has lost nothing."""
    cluster.victim.start_serving()
    page.show("queues/%2F/replicated")
    page.see("Interrupted", "[aria-label=Moves]")
    page.show("events?text=replicated")
    page.see("Move interrupted", "summary")
    assert cluster.api.ready("replicated") + cluster.api.ready("target") >= MOVED


# Each continues where the previous one has ended.
SCENARIOS: Final = (
    healthy_cluster,
    kill_during_move,
    after_failover,
    queue_that_is_down,
    interrupted_move,
)


def run(page: Page, cluster: Cluster) -> None:
    """Run all scenarios. Raise AssertionError if one fails."""
    declare_queues(cluster.api)
    page.browser.get(page.url)
    page.log_in()
    for scenario in SCENARIOS:
        print(f"web UI on a cluster: {scenario.__name__.replace('_', ' ')}", flush=True)
        scenario(page, cluster)
