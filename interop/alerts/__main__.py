"""Runs the scenarios in parallel, each with its own brokers. Takes a little over half an hour."""

import argparse
import json
import sys
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kombu import Queue

from interop.alerts.site import Alert, Site, ticks
from tests.support.auth.certificates import Authority
from tests.support.cluster.zookeeper import RealZooKeeper

# Each alert must fire, and clear, within this time.
LIMIT_S: Final = 600
# Longer than any rule about nodes waits before it fires.
DEAD_NODE_S: Final = 720
DEPLOYMENT_INTERVAL_S: Final = 180
REJECTING: Final = ("dropped", "dead_lettered", "retried_forever")
HANGING: Final = ("hung_after_eta", "hung_behind_countdowns")
LOOPING: Final = ("requeued_forever", "poisoned")
HEALTHY: Final = ("plain", "scheduled", "grouped", "flaky")


def expect(
    site: Site,
    event: str,
    wanted: list[Alert],
    traffic: Callable[[], None] | None = None,
    watch_s: int = 0,
) -> bool:
    """Report each change of the alerts until exactly those wanted fire, and for at least `watch_s`.

    Return whether that happened in time, and no other alert began to fire.
    """
    site.report(event)
    before, is_clean = Counter(site.alerts()), True
    for elapsed in ticks(LIMIT_S + watch_s):
        if traffic is not None:
            traffic()
        firing = Counter(site.alerts())
        for verb, changed in (("fired", firing - before), ("cleared", before - firing)):
            for name, queue in changed.elements():
                site.report(f"  {elapsed:4.0f} s  {verb:<7} {name} {queue}")
                is_clean &= elapsed < LIMIT_S and ((name, queue) in wanted) == (verb == "fired")
        before = firing
        if firing == Counter(wanted) and elapsed >= watch_s:
            return is_clean
    site.report(f"expected {wanted}, but found {site.alerts()}")
    return False


def failing_tasks(site: Site) -> bool:
    """Make tasks fail in every way, each in its own queue, and then apply the runbook."""
    site.start_worker(4, *REJECTING, *HANGING)
    for queue in LOOPING:
        site.start_worker(1, queue)

    def traffic() -> None:
        for queue in REJECTING:
            site.send(queue, "reject")
        site.send("requeued_forever", "reject", 0.5)
        for queue in (*HANGING, "poisoned"):
            site.send(queue)

    for _ in range(40):
        site.send("hung_behind_countdowns", countdown=86_400)
    site.bad_release.touch()
    site.send("hung_behind_countdowns", "hang")
    site.send("hung_after_eta", "hang", countdown=5)
    site.send("poisoned", "crash", 2)
    wanted = [("MessagesFailing", queue) for queue in REJECTING]
    wanted += [("PoisonMessage", queue) for queue in LOOPING]
    wanted += [("MessagesUnacknowledged", queue) for queue in HANGING]
    has_fired = expect(site, "a bad release", wanted, traffic)
    site.report(f"findings:\n{site.nodes[-1].control('list_findings')}")
    delete_poison(site)
    site.bad_release.unlink()
    return expect(site, "a good release", [], traffic) and has_fired


def delete_poison(site: Site) -> None:
    control = site.nodes[-1].control
    findings = json.loads(control("list_findings", "--json"))
    reasons = {(each["kind"], each["name"]): each["reason"] for each in findings}
    control("pause_queue", "poisoned")
    for _ in ticks(LIMIT_S):
        rows = json.loads(control("list_queues", "name", "messages_unacknowledged", "--json"))
        if {"name": "poisoned", "messages_unacknowledged": 0} in rows:
            break
    site.report(control("delete_messages", "--queue", "poisoned", reasons["poison", "poisoned"]))
    control("resume_queue", "poisoned")


def dead_nodes(site: Site) -> bool:
    """Kill the leader of 60 replicated queues, and later a second node."""
    site.declare([Queue(f"q{number}") for number in range(48)])
    site.start_worker(1, "plain")
    down = ("BrokerDown", "")
    site.nodes[0].kill()
    results = [expect(site, "one dead node", [down], watch_s=DEAD_NODE_S)]
    site.nodes[1].kill()
    results.append(expect(site, "two dead nodes", [down, down, ("PublishesRefused", "")]))
    for node in site.nodes[:2]:
        node.start_serving()
    return expect(site, "both have started", []) and all(results)


def dependencies(folder: Path, ensemble: RealZooKeeper, site: Site) -> bool:
    """Lose tasks, a ZooKeeper server, a private key and all access, then add a foreign server."""
    site.send("plain", expires=2)
    ensemble.kill(0)
    Path(str(site.tls["key"])).write_text("half a key")
    site.nodes[0].control("clear_permissions", "guest")
    wanted = [("MessagesDropped", "plain"), ("ZooKeeperServerDown", "")]
    has_fired = expect(
        site, "four faults", wanted + 3 * [("NodeAtRisk", ""), ("ClientsRefused", "")]
    )
    ensemble.start(0)
    Authority(folder).tls()
    site.nodes[0].control("set_permissions", "guest", ".*", ".*", ".*")
    has_cleared = expect(site, "three repairs", wanted[:1])
    foreign = RealZooKeeper(folder / "foreign")
    try:
        # It starts after the reload, so that every node has its session with the ensemble.
        site.use_zookeeper(f"{ensemble.hosts},{foreign.hosts}")
        foreign.start_all()
        is_split = expect(site, "a foreign server", [wanted[0], ("ZooKeeperSplit", "")])
    finally:
        foreign.stop()
    return has_fired and has_cleared and is_split


def healthy(minutes: float, site: Site) -> bool:
    """Run countdowns, waiting groups, rare dead letters and deployments. Nothing may fire."""
    worker, deployments = site.start_worker(3, *HEALTHY), 0
    seen: dict[str, set[Alert]] = {"pending": set(), "firing": set()}
    for number, elapsed in enumerate(ticks(60 * minutes)):
        site.send("plain", seconds=2)
        site.send("plain", countdown=(10, 400, 86_400)[number % 3])
        site.send("scheduled", countdown=400)
        site.send("flaky", "invalid" if number % 20 == 0 else "")
        countdown = 900 if number % 200 == 0 else None
        site.send("grouped", countdown=countdown, headers={"customer": "ann"})
        if elapsed > (deployments + 1) * DEPLOYMENT_INTERVAL_S:
            deployments += 1
            worker.close()
            worker = site.start_worker(3, *HEALTHY)
        for state, alerts in seen.items():
            alerts.update(site.alerts(state))
    site.report(f"{minutes:g} minutes, {5 * (number + 1)} tasks, {deployments} deployments")
    for state, alerts in seen.items():
        site.report(f"  {state}: {sorted(alerts) or 'nothing'}")
    return not seen["firing"]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m interop.alerts", description=__doc__)
    parser.add_argument("--minutes", type=float, default=30, help="of healthy traffic")
    names = ["healthy", "single", "cluster", "nodes", "dependencies"]
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    options = parser.parse_args()
    scenarios = {"healthy": partial(healthy, options.minutes), "nodes": dead_nodes}
    with TemporaryDirectory(prefix="amqbroker-alerts-") as folder, ExitStack() as outer:
        zookeeper = RealZooKeeper(Path(folder, "zookeeper"))
        outer.callback(zookeeper.stop)
        zookeeper.start_all()

        def run(name: str) -> bool:
            with ExitStack() as stack:
                hosts = "" if name in ("single", "healthy") else zookeeper.hosts
                if name == "dependencies":
                    ensemble = RealZooKeeper(Path(folder, "ensemble"), 3)
                    stack.callback(ensemble.stop)
                    ensemble.start_all()
                    hosts = ensemble.hosts
                    scenarios[name] = partial(dependencies, Path(folder, name), ensemble)
                site = Site(Path(folder, name), stack, hosts)
                has_passed = scenarios.get(name, failing_tasks)(site)
                site.report("ok" if has_passed else "FAILED")
                return has_passed

        with ThreadPoolExecutor(len(names)) as pool:
            runs = [pool.submit(run, name) for name in options.only]
            for each in as_completed(runs):
                if error := each.exception():
                    traceback.print_exception(error)
    return int(any(each.exception() or not each.result() for each in runs))


if __name__ == "__main__":
    sys.exit(main())
