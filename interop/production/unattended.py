"""Changes a cluster as configuration management does: on all machines at once, without checks."""

import json
import shlex
import sys
from pathlib import Path

from interop.production.load import WAIT_S, Load
from interop.production.site import HOME, MACHINES, downgrade, install_release, manual, shell
from interop.production.steps import (
    DEAD_MACHINE_PAUSE_S,
    add_firewall,
    drop_in,
    install,
    step,
    upgrade_with_python,
    wait_until_whole,
)
from tests.promises.releases import LATEST_RELEASE
from tests.support.polling import wait_until

ALL = "mq1 mq2 mq3"
CTL = "amqbroker ctl --remote east"


def _install_all(code: int, text: str, machines: str = ALL, options: str = "") -> None:
    """Install in parallel. Every command must exit with `code`, and print `text`."""
    command = f"ssh $host sudo amqbroker cluster install --restart {options} - < east/$host.tgz"
    shell(f"set +e; for host in {machines}; do ({command}; echo $?) >$host.out 2>&1 & done; wait")
    for machine in machines.split():
        output = Path(f"{machine}.out").read_text()
        assert (output.split()[-1], text in output) == (str(code), True), output


def _run_ansible() -> str:
    playbook = Path(__file__).with_name("install.yaml")
    program = Path(sys.executable).with_name("ansible-playbook")
    variables = f"LC_ALL=C.UTF-8 ANSIBLE_HOME={HOME}/ansible ANSIBLE_SSH_CONTROL_PATH_DIR={HOME}"
    inventory = ALL.replace(" ", ",")
    return shell(f"{variables} {program} -v -i {inventory} -e directory={HOME}/east {playbook}")


def _configure(settings: str) -> None:
    Path("east/settings.yaml").write_text(settings)
    shell("amqbroker cluster update east")


def _files() -> dict[Path, str]:
    return {path: path.read_text() for path in MACHINES.glob("mq?/etc/amqbroker/amqbroker.yaml")}


def _await(command: str) -> None:
    wait_until(
        lambda: shell(f"({command}) >/dev/null 2>&1 && echo yes || true"), command, WAIT_S, 2
    )


def _await_ready() -> None:
    for machine in ALL.split():
        _await(f"ssh root@{machine} amqbroker ctl check_ready")


def _await_log(machine: str, text: str) -> None:
    _await(f"ssh root@{machine} journalctl -u amqbroker | grep -F {shlex.quote(text)}")


def _start_load() -> Load:
    _await_ready()
    load = Load("east")
    load.start("pika_publisher", "pika_consumer")
    wait_until_whole("east", ALL)
    return load


def _blank_disk(machine: str, owner: str) -> None:
    data = "/var/lib/amqbroker"
    shell(f"ssh root@{machine} systemctl stop amqbroker")
    shell(f"ssh root@{machine} 'rm -r {data} && install -d -o {owner} {data}'")


def _reboot(machine: str) -> None:
    stops = f"ssh root@{machine} journalctl -t amqbroker | grep -c 'amqbroker stopped'"
    before = int(shell(stops))
    shell(f"ssh root@{machine} 'touch /run/old && systemctl reboot' || true")
    _await(f"ssh -o ConnectTimeout=1 {machine} test ! -e /run/old")
    assert "is ready" in install(machine)
    assert int(shell(stops)) == before + 1


def _move_data(machine: str, old: str, new: str) -> None:
    shell(f"ssh root@{machine} 'systemctl stop amqbroker && mv {old} {new}'")
    shell(f"ssh root@{machine} sed -i s,{old},{new}, /etc/amqbroker/amqbroker.yaml")
    assert "is ready" in install(machine)


def _reset() -> None:
    shell(f"machine wipe {ALL}; rm -rf east east-load")


def run(pause_max_s: float) -> None:
    with step("Install the first machine before the others exist"):
        shell(f"amqbroker cluster init east {ALL}; machine boot mq1")
        assert "starts serving when" in install("mq1")
        # The boot does not wait for a broker that waits for the others, and systemd lets it wait.
        shell("machine off mq1; machine boot mq1 mq2 mq3")
        _await("ssh mq1 systemctl show amqbroker | grep -x SubState=start")
        shell("ssh mq1 systemctl show amqbroker | grep -x TimeoutStartUSec=infinity")
        _run_ansible()
        load = _start_load()
    _bad_settings(load, pause_max_s)
    dead_max_s = max(pause_max_s, DEAD_MACHINE_PAUSE_S)
    with step("Change a setting while one machine is down", load, dead_max_s):
        before = _files()
        shell("machine off mq3")
        _await(f"! {CTL} -n mq1 check_if_node_is_mirror_sync_critical")
        _configure('listeners: ["127.0.0.1:5672"]')
        _install_all(1, "mq3 is down", "mq1", "--dry-run")
        _install_all(1, "mq3 is down", "mq1 mq2", "--timeout 3")
        assert _files() == before
        shell("machine boot mq3")
        _await_ready()
    with step("Restart all machines at once, with new certificates", load, pause_max_s):
        shell("amqbroker cluster renew east")
        assert sum("Draining the node" in line for line in _run_ansible().splitlines()) == 3
        shell(f"for host in {ALL}; do ssh root@$host ss -Hltn | grep 127.0.0.1:5672; done")
    with step("Reboot the machines in turn", load, pause_max_s):
        for machine in ALL.split():
            _reboot(machine)
    with step("Lose a disk, and follow the advice", load, pause_max_s):
        _blank_disk("mq2", "root")
        advice = install("mq2", refusal="has had data").split("lost, run `")[1].split("`")[0]
        shell(f"ssh root@mq2 '{advice} && systemctl start amqbroker'")
        _await_ready()
    with step("Lose an ephemeral disk", load, pause_max_s):
        _configure('listeners: ["127.0.0.1:5672"]\ncluster: {ephemeral_disk: true}')
        _install_all(0, "is ready")
        # The data directory is below the mount point.
        shell("ssh root@mq3 'mkdir /srv/local && echo local /srv/local tmpfs >> /etc/fstab'")
        shell("ssh root@mq3 mount /srv/local")
        _move_data("mq3", "/var/lib/amqbroker", "/srv/local/data")
        shell("machine off mq3; machine boot mq3")
        _await("ssh root@mq3 amqbroker ctl --data-dir /srv/local/data check_ready")
        _move_data("mq3", "/srv/local/data", "/var/lib/amqbroker")
    with step("Lose all disks, and restore the cluster"):
        _back_up_backlog(load)
        for machine in ALL.split():
            _blank_disk(machine, "amqbroker")
        shell(f"for host in {ALL}; do ssh root@$host systemctl start --no-block amqbroker; done")
        _install_all(1, "has not joined", "mq1", "--timeout 20")
        _restore_and_count(load)
    _reset()


def _bad_settings(load: Load, pause_max_s: float) -> None:
    before = _files()
    with step("Offer settings that this machine cannot use", load, pause_max_s):
        for settings, refusal in (
            ("tls: {ca_certificates: /etc/shadow, client_certificates: optional}", "Permission"),
            ('listeners: ["0.0.0.0:3888"]', "port 3888 is in use"),
        ):
            _configure(settings)
            install("mq1", options="--restart --dry-run", refusal=refusal)
    with step("Install a setting that raises an alarm", load, pause_max_s):
        _configure("disk: {free_limit: 900000GB}")
        _install_all(1, "has returned to its previous settings")
    with step("Install a setting with which no broker starts", load, pause_max_s):
        for machine in ALL.split():
            drop_in(machine, "ExecStartPre=/bin/sh -c '! grep :5999 /etc/amqbroker/amqbroker.yaml'")
        _configure('listeners: ["127.0.0.1:5999"]')
        assert "--restart to apply" in install("mq1")
        _install_all(1, "has returned to its previous settings")
        assert shell(f"{CTL} cluster_status").count("bundle outdated") == 3
        for machine in ALL.split():
            drop_in(machine, "")
    assert _files() == before


def _back_up_backlog(load: Load) -> None:
    """Leave confirmed messages that only the backup has."""
    load.stop("consumer")
    goal = len(load.records("pika.confirmed")) + 50
    wait_until(lambda: len(load.records("pika.confirmed")) > goal, "a backlog exists", WAIT_S)
    load.stop("publisher")
    shell(manual("Take a backup"))
    shell(f"{CTL} purge_queue pika")


def _restore_and_count(load: Load) -> None:
    shell(manual("Restore a cluster"))
    _await_ready()
    load.start("pika_consumer")
    load.account("pika")
    load.stop("consumer")
    members = json.loads(shell(f"{CTL} cluster_status --json 2>/dev/null"))
    for name in {each["name"] for each in members if "replaced" in each["alarms"]}:
        shell(f"{CTL} forget_cluster_node {name}")
    wait_until_whole("east", ALL)


def latest_release(pause_max_s: float) -> None:
    _reset()
    with step(f"Install a cluster with {LATEST_RELEASE}, with encryption"):
        old = install_release(LATEST_RELEASE)
        shell(f"machine boot {ALL}; {old} cluster init east {ALL}; cp -r east plain")
        downgrade(ALL)
        shell(manual("Encrypt a generated cluster") + f"{old} cluster update east")
        _install_all(0, " is ")
        load = _start_load()
    with step("Upgrade it and its Python, under that release's units", load, pause_max_s):
        upgrade_with_python("mq1")
        shell("ssh mq1 sudo amqbroker backup /var/tmp/before && ssh mq1 sudo ls /var/tmp/before")
        upgrade_with_python("mq2 mq3")
    with step("Replace the units at once, with a bundle of that release", load, pause_max_s):
        _install_all(0, "is ready")
        assert "Restarting" not in install("mq1", options="--restart")
    with step("Keep a machine without the key out, although it was installed offline"):
        shell("machine wipe mq3; machine boot mq3")
        add_firewall("mq3", "iif host0 ip saddr != 10.79.0.250 drop")
        install("mq3", "plain/mq3.tgz")
        shell("ssh root@mq3 nft flush ruleset")
        _await_log("mq3", "would store that in plaintext")
        assert not shell(f"grep -rla pika {MACHINES}/mq3/var/lib/amqbroker || true")
        _install_all(0, "is ready", "mq3")
    with step("Restore the cluster over its data"):
        _back_up_backlog(load)
        shell("ssh root@mq1 systemctl stop amqbroker")
        shell(
            "ssh root@mq1 amqbroker restore - < mq1-monday.tgz",
            refusal="stop the broker on mq2, mq3",
        )
        _restore_and_count(load)
        assert len(list(MACHINES.glob("mq?/var/lib/amqbroker/restore.old-*/node.id"))) == 3
    _reset()
