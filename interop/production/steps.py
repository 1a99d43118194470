"""The procedures of the page, in the order in which a cluster lives through them."""

import json
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

from amqbroker.deployment.setup.generation import certificates
from interop.production.load import LIBRARIES, WAIT_S, Load
from interop.production.ports import check_old_keys, check_ports, served_certificate
from interop.production.site import MACHINES, PAGE, install_release, manual, shell
from tests.support.documents import ROOT, blocks
from tests.support.polling import FailedError, wait_until

# A sole consumer's successor gets nothing until the deadline for a silent node, after 36 seconds.
DEAD_MACHINE_PAUSE_S = 45


@contextmanager
def step(title: str, load: Load | None = None, pause_max_s: float = WAIT_S) -> Iterator[None]:
    print(title, flush=True)
    start = time.monotonic()
    yield
    if load:
        pauses = load.pauses_since(start)
        print(f"  longest pauses in seconds: {pauses}")
        assert max(pauses.values()) <= pause_max_s
    print(f"  took {time.monotonic() - start:.0f} s", flush=True)


def install(machine: str, bundle: str = "", options: str = "", refusal: str = "") -> str:
    bundle = bundle or f"east/{machine}.tgz"
    return shell(
        f"ssh {machine} sudo amqbroker cluster install {options} - < {bundle}", refusal=refusal
    )


def wait_until_whole(cluster: str, machines: str) -> None:
    def is_whole() -> bool:
        with suppress(FailedError):
            ctl = f"2>/dev/null amqbroker ctl --remote {cluster}"
            nodes = json.loads(shell(f"{ctl} cluster_status --json"))
            queues = json.loads(shell(f"{ctl} list_queues name in_sync --json"))
            states = sorted((each["name"], each["running"], each["lacking"]) for each in nodes)
            replicas = [len(each["in_sync"]) for each in queues if each["name"] == "pika"]
            return states == [(name, True, 0) for name in machines.split()] and replicas == [3]
        return False

    wait_until(is_whole, f"{machines} have all replicas", WAIT_S, 2)


def wait_for_ensemble() -> None:
    def modes() -> list[str]:
        status = shell("amqbroker ctl --remote east cluster_status")
        return sorted(re.findall(r"ZooKeeper server \S+ (\w+)", status))

    expected = ["follower", "follower", "leader"]
    wait_until(lambda: modes() == expected, "three ZooKeeper servers are serving", WAIT_S, 2)


def cluster(pause_max_s: float) -> None:
    with step("Create the cluster"):
        shell("machine boot mq1 mq2 mq3 mq4")
        output = shell(manual("Create the cluster"))
        assert "mq1 is installed, and starts serving when" in output, output
        assert "mq3 is ready" in output, output
        load = Load("east")
        load.start(*(f"{each}_{role}" for each in LIBRARIES for role in ("publisher", "consumer")))
        complaints = shell("ssh root@mq1 'systemd-analyze verify /etc/systemd/system/amqbroker*'")
        assert "amqbroker" not in complaints, complaints
        check_ports(["mq1", "mq2", "mq3"])
        load.pauses_since(0)
        wait_until_whole("east", "mq1 mq2 mq3")
    with step("Encrypt the data, and set up alerts", load, pause_max_s):
        shell(manual("Encrypt a generated cluster") + manual("Set up alerts"))
        shell("amqbroker cluster update east")
        assert _outdated_count() == 3
        shell(manual("Change a setting"))
        _check_prometheus()
    with step("Take a backup, and upgrade", load, pause_max_s):
        shell(manual("Take a backup"))
        shell("tar -xf mq1-monday.tgz && amqbroker journal verify --data-dir backup")
        upgrade("mq1 mq2 mq3")
        shell("amqbroker ctl --remote east rebalance")
    with step("Cut off the first machine", load, max(pause_max_s, DEAD_MACHINE_PAUSE_S)):
        assert len(shell("ssh root@mq1 ss -Htn sport :5671").splitlines()) >= 2 * len(LIBRARIES)
        shell("machine cut mq1")
    with step("Replace it", load, pause_max_s):
        shell("machine wipe mq1 && machine boot mq1")
        install("mq1", "east/mq2.tgz", refusal="which is not this machine")
        shell(manual("Replace a machine"))
        wait_until_whole("east", "mq1 mq2 mq3")
        _check_settings("mq1")
        assert _outdated_count() == 0
    _replace_keys(load)
    with step("Add a node and an operator", load, pause_max_s):
        shell("amqbroker cluster add-operator east ann")
        shell(manual("Add a node"))
        shell(manual("Replace all keys", index=1).replace("east", "partial"))
        install("mq2", "partial/mq2.tgz", "--new-keys --dry-run", refusal="lacks the node mq4")
        install("mq1")
        shell("cp -r east old && amqbroker ctl --remote old/operators/ann -n mq1 status")
    with step("Revoke the operator, and renew the certificates", load, pause_max_s):
        _revoke_and_renew()
    with step("Cut the power of all machines until the certificates have expired", load, 300):
        shell("machine off mq1 mq2 mq3 mq4")
        _expire_certificates()
        shell("machine boot mq4 mq3 mq2 mq1")
        for machine in ("mq1", "mq2", "mq3", "mq4"):
            shell(f"ssh root@{machine} 'until ss -Hltn | grep -q :25673; do sleep 1; done'")
        shell(manual("Renew the certificates"))
        install("mq4")
        wait_until_whole("east", "mq1 mq2 mq3 mq4")
        wait_for_ensemble()
    with step("Count the messages"):
        load.stop("publisher")
        for library in LIBRARIES:
            load.account(library)
        load.stop("consumer")
    with step("Restore the cluster from its backups"):
        _restore("mq4 mq3 mq2 mq1")
    with step("Uninstall a node, and offer it other bundles"):
        wait_until_whole("east", "mq1 mq2 mq3 mq4")
        shell("cp east/mq4.tgz .")
        shell(manual("Remove a node"))
        shell(f"ssh root@mq4 '{manual('Uninstalling')}'")
        install("mq4", "old/mq4.tgz", refusal="has a newer bundle")
        install("mq4", "mq4.tgz", "--dry-run")
        shell("ssh root@mq4 test ! -e /etc/amqbroker && machine wipe mq1 mq2 mq3 mq4")


def _outdated_count() -> int:
    return shell("amqbroker ctl --remote east cluster_status").count("bundle outdated")


def _check_settings(machine: str) -> None:
    shell(f"ssh root@{machine} ss -Hltn | grep 0.0.0.0:15692")
    assert not shell(f"grep -rla argon2id {MACHINES / machine}/var/lib/amqbroker || true")


def _replace_keys(load: Load) -> None:
    with step("Lose the directory, and generate keys", load):
        shell("mv east leaked")
        shell(manual("Replace all keys", index=1))
        load.trust("east/clients/ca.pem")
        install("mq1", refusal="pass --new-keys")
        shell("amqbroker cluster replace-keys east --finish", refusal="still have the old keys")
        add_firewall("mq2", "ip saddr 10.79.0.1 tcp dport 25673 reject")
        install("mq1", options="--new-keys --dry-run", refusal="before the cluster stops")
        shell("ssh root@mq2 nft flush ruleset")
    with step("Install the new keys", load):
        shell(manual("Replace all keys", index=2))
    with step("Try the old keys"):
        check_old_keys("leaked", ["mq1", "mq2", "mq3"])
        install("mq1", "leaked/mq1.tgz", "--new-keys", refusal="have been replaced")
        assert "mq1 is ready" in install("mq1", options="--new-keys")
        _check_settings("mq1")
        shutil.rmtree("leaked")


def _expire_certificates() -> None:
    authority = certificates.KeyPair(**json.loads(Path("east/plan.json").read_text())["authority"])
    for path in MACHINES.glob("mq?/etc/amqbroker/installed.json"):
        record = json.loads(path.read_text())
        with patch.object(certificates, "NODE_DAYS", -0.5):
            pem = certificates.issue_for_node(authority, [record["bundle"]["node"]["host"]]).pem()
        for name in ("tls/node.pem", "tls/control.pem", "tls/clients.pem"):
            record["bundle"]["files"][name] = pem
            (path.parent / name).write_text(pem)
        path.write_text(json.dumps(record))


def upgrade(machines: str) -> None:
    for machine in machines.split():
        shell(f"tar -c wheels | ssh root@{machine} tar -x")
        shell(f"ssh root@{machine} {shlex.quote(manual('Restart or upgrade'))}")


def upgrade_with_python(machines: str) -> None:
    steps = manual("Restart or upgrade").splitlines(keepends=True)
    drain = "".join(line for line in steps if line.startswith("amqbroker ctl"))
    commands = shlex.quote(drain + manual("Change the Python version"))
    for machine in machines.split():
        shell(f"tar -c wheels | ssh root@{machine} tar -x")
        shell(f"ssh root@{machine} {commands}")


def _restore(machines: str) -> None:
    """Follow the steps of BACKUP.md, after a backup that has a queue which is then deleted."""
    ctl = "amqbroker ctl --remote east"
    Path("kept.json").write_text(json.dumps({"queues": [{"name": "kept", "vhost": "/"}]}))
    Path("body").write_text("from the backup")
    shell(f"{ctl} import_definitions kept.json")
    shell(f"{ctl} publish kept --file body --persistent --confirm")
    for machine in machines.split():
        shell(manual("Take a backup").replace("mq1", machine))
    shell(f"{ctl} delete_queue kept")
    shell(f"for host in {machines}; do ssh root@$host systemctl stop amqbroker; done")
    for machine in machines.split()[:-1]:
        shell(f"ssh root@{machine} amqbroker restore --node-only - < {machine}-monday.tgz")
    commands = manual("Restore a cluster")
    shell(commands.replace("restore -", "restore --partial -"))
    shell("ssh root@mq4 systemctl start --no-block amqbroker")

    def has_message() -> bool:
        return "from the backup" in shell(f"{ctl} peek kept || true")

    wait_until(has_message, "the deleted queue is back", WAIT_S, 2)


def _check_prometheus() -> None:
    def scraped_count() -> int:
        query = "promtool query instant http://127.0.0.1:9090 'up == 1' || true"
        return shell(query).count('job="amqbroker"')

    shutil.copy(ROOT / "config" / "alerts.yaml", ".")
    Path("prometheus.yml").write_text(blocks(PAGE, "yaml")[0])
    assert "rules found" in shell("promtool check config prometheus.yml")
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=samples", "--log.level=error"]
    with subprocess.Popen(["prometheus", *options]) as server:
        try:
            wait_until(lambda: scraped_count() == 3, "Prometheus scrapes all nodes", WAIT_S, 1)
        finally:
            server.terminate()


def _revoke_and_renew() -> None:
    shell("amqbroker cluster revoke-operator east ann")
    shell("ssh root@mq2 'echo \"disk: {free_limit: 60MB}\" >> /etc/amqbroker/amqbroker.yaml'")
    before = {port: served_certificate("mq2", port) for port in (5671, 15671, 25672, 2281, 3888)}
    process = shell("ssh root@mq2 systemctl show -p MainPID amqbroker")
    shell(manual("Renew the certificates"))
    install("mq4")
    assert [port for port in before if served_certificate("mq2", port) == before[port]] == []
    assert shell("ssh root@mq2 systemctl show -p MainPID amqbroker") == process
    shell("ssh root@mq2 grep 60MB /etc/amqbroker/amqbroker.yaml")
    install("mq1", "old/mq1.tgz", refusal="has a newer bundle")
    shell("amqbroker ctl --remote old/operators/ann cluster_status", refusal="operator")


def add_firewall(machine: str, rule: str) -> None:
    table = "table inet f { chain c { type filter hook input priority 0; " + rule + "; }; }"
    shell(f"ssh root@{machine} nft -f - <<< '{table}'")


def drop_in(machine: str, lines: str) -> None:
    """Replace the operator's additions to the broker's unit."""
    directory = "/etc/systemd/system/amqbroker.service.d"
    write = f"mkdir -p {directory} && cat >{directory}/own.conf && systemctl daemon-reload"
    text = shlex.quote(f"[Service]\n{lines}")
    shell(f"ssh root@{machine} 'umask 022 && {write}' <<< {text}")


def growth() -> None:
    with step("Grow a single broker with a backlog"):
        shell("machine boot mq5 mq6 mq7 && amqbroker cluster init west mq5")
        install("mq5", "west/mq5.tgz")
        load = Load("west")
        load.start("pika_publisher")
        wait_until(lambda: load.records("pika.confirmed"), "a message is confirmed", WAIT_S)
        add, _, installs = manual("Grow a single broker").partition("&&")
        shell(add)
        add_firewall("mq5", "ip saddr 10.79.0.6 reject")
        add_firewall("mq7", "ip saddr 10.79.0.6 drop")
        assert "nothing was changed" in install("mq6", "west/mq6.tgz", refusal="open these ports")
        shell("ssh root@mq5 nft flush ruleset; ssh root@mq7 nft flush ruleset")
        shell(installs)
        wait_until_whole("west", "mq5 mq6 mq7")
        load.stop("publisher")
        shell("machine off mq5 && cp west/clients/* west-load")
        load.start("pika_consumer")
        load.account("pika")
        load.stop("consumer")
    with step("Repair the software as after a new Python, and lose the data disk"):
        shell("machine wipe mq5 mq6 mq7 && machine boot mq8 && amqbroker cluster init north mq8")
        install("mq8", "north/mq8.tgz")
        shell("tar -c wheels | ssh root@mq8 'tar -x && rm -r /opt/amqbroker/lib'")
        shell(f"ssh root@mq8 {shlex.quote(manual('Change the Python version'))}")
        shell("ssh root@mq8 'systemctl stop amqbroker && mount -t tmpfs empty /var/lib/amqbroker'")
        shell(
            "ssh root@mq8 amqbroker --config /etc/amqbroker/amqbroker.yaml", refusal="has had data"
        )
        shell("machine wipe mq8")


def _on_all(commands: str) -> None:
    """Run commands for mq1 to mq3 at once, each of which is `$host`."""
    start = f"for host in mq1 mq2 mq3; do ({commands}) & jobs+=($!); done"
    shell(start + "; for job in ${jobs[@]}; do wait $job; done")


def previous() -> None:
    config, ctl = "/etc/amqbroker/amqbroker.yaml", "amqbroker ctl --remote east"
    with step("Install a cluster with 0.7.0, and edit its nodes"):
        old = install_release("0.7.0")
        shell(
            f"rm -rf east east-load; machine boot mq1 mq2 mq3; {old} cluster init east mq1 mq2 mq3"
        )
        _on_all(f"ssh root@$host {old} cluster install - < east/$host.tgz")
        _on_all(f"""ssh root@$host 'set -e; cd /
            until {old} ctl check_ready; do sleep 1; done
            sed -i -e "/^management:/a\\  metrics_listeners: [0.0.0.0]" \\
                -e "/^users:/a\\  - {{name: shop, password: shop}}" {config}
            {old} ctl reload'""")
        _on_all(f"""ssh root@$host 'set -e; cd /; systemctl stop amqbroker
            echo "encryption: {{key_file: /etc/amqbroker/keys}}" >> {config}
            {old} keys create --config {config}
            runuser -u amqbroker -- {old} journal convert --config {config} --in-place'""")
    with step("Upgrade it, with its old bundles"):
        _on_all("ssh root@$host amqbroker cluster install - < east/$host.tgz")
        load = Load("east")
        load.start("pika_publisher", "pika_consumer")
        wait_until_whole("east", "mq1 mq2 mq3")
    _replace_keys(load)
    with step("Replace a machine, after moving the edits to the directory", load):
        shell("machine wipe mq1 && machine boot mq1")
        shell(manual("Replace a machine"), refusal="would store that in plaintext")
        shell(manual("Encrypt a generated cluster") + manual("Set up alerts"))
        shell("for n in 2 3; do ssh root@mq$n cat /etc/amqbroker/keys; done >> east/files/keys")
        shell(manual("Change a setting").replace("--restart", "--restart --replace-edited"))
        _check_settings("mq1")
    with step("Rebuild a machine around its data disk", load):
        shell("ssh root@mq2 'systemctl stop amqbroker && rm -r /etc/amqbroker'")
        add_firewall("mq2", "iif host0 tcp dport 2281 tcp flags syn drop")
        for timeout in ("--timeout 30", "--timeout 5"):
            install("mq2", options=timeout, refusal="timed out: mq1 cannot use ZooKeeper on mq2")
        shell("ssh root@mq2 nft flush ruleset")
        install("mq2")
        shell(f"{ctl} -n mq2 reload && {ctl} authenticate_user shop shop")
    with step("Count the messages"):
        load.stop("publisher")
        load.account("pika")
        load.stop("consumer")
