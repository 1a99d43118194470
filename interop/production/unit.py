"""A single broker under its systemd unit: backups, the sandbox, reloads, the journal, hangups."""

import re
import secrets
import shlex
import subprocess
from pathlib import Path

import pika

from interop.production.load import WAIT_S, Load
from interop.production.site import MACHINES, PAGE, manual, shell
from interop.production.steps import drop_in, install, step
from tests.support.documents import blocks
from tests.support.polling import wait_until

CONFIG = "/etc/amqbroker/amqbroker.yaml"
CTL = f"amqbroker ctl --config {CONFIG}"
LIFTED = "ProtectHome=no\nNoNewPrivileges=no\nAmbientCapabilities=CAP_NET_BIND_SERVICE"


def _on(script: str, refusal: str = "") -> str:
    return shell(f"ssh root@mq1 {shlex.quote(script)}", refusal=refusal)


def _write(path: str, text: str, mode: str = "644") -> None:
    shell(f"ssh root@mq1 install -D -m {mode} /dev/stdin {path} <<< {shlex.quote(text)}")


def _await(script: str) -> None:
    wait_until(lambda: _on(f"({script}) &>/dev/null && echo yes || true"), script, WAIT_S, 1)


def _apply(settings: str, refusal: str = "") -> str:
    Path("solo/settings.yaml").write_text(settings)
    shell("amqbroker cluster update solo")
    return install("mq1", "solo/mq1.tgz", "--restart", refusal)


def run() -> None:
    with step("Set up a broker by hand, as in MANUAL_SETUP.md"):
        _by_hand()
    with step("Install a single broker"):
        shell("machine wipe mq1; machine boot mq1; amqbroker cluster init solo mq1")
        _write("/home/ops/get-key", f"#!/bin/sh\necho {secrets.token_hex(32)}", "755")
        _on("chmod 755 /home/ops")
        _write("/etc/sudoers.d/key", "ALL ALL=(root) NOPASSWD: /home/ops/get-key", "440")
        _apply("encryption: {key_command: sudo -n /home/ops/get-key}", "nothing was changed")
        _on("! id amqbroker")
        assert "mq1 is ready" in _apply("")
        _check_unit()
        load = Load("solo")
        load.start("pika_publisher", "pika_consumer")
        load.pauses_since(0)
    with step("Offer settings that the unit forbids", load):
        _forbidden_settings()
    with step("Keep the operator's own restrictions", load):
        own = "IPAddressAllow=localhost 10.79.0.0/24\nProtectSystem=strict\nProtectClock=soon"
        own += "\nEnvironmentFile=/etc/default/%p"
        _write("/etc/default/amqbroker", "A=b")
        drop_in("mq1", f"{LIFTED}\n{own}")
        assert "Restarting" in install("mq1", "solo/mq1.tgz", "--restart")
        _on(f"{CTL} backup /srv/backup/strict")
        drop_in("mq1", LIFTED)
    with step("Hang up while the broker stops for its encryption", load):
        _hang_up()
    with step("Move the data to unusual places", load):
        for path in ("/usr/local/amqbroker", "/var/tmp/amqbroker"):
            _on(f"systemctl stop amqbroker && cp -a $(sed -n 's/^data_dir: //p' {CONFIG}) {path}")
            settings = Path("solo/settings.yaml").read_text().partition("data_dir")[0]
            assert "mq1 is ready" in _apply(f"{settings}data_dir: {path}\n")
    with step("Count the messages"):
        load.stop("publisher")
        load.account("pika")
        load.stop("consumer")
    shell("machine wipe mq1")


def _by_hand() -> None:
    page = PAGE.parent / "reference" / "MANUAL_SETUP.md"
    shell("machine boot mq1")
    # The data and the backups share a small disk.
    _on("mount -t tmpfs -o size=400M,mode=755 disk /mnt && mkdir /mnt/srv /mnt/data")
    # The machine has the software already.
    _on("umask 022 && useradd" + manual("systemd", page).partition("useradd")[2])
    settings = blocks(page, "yaml")[0].replace("/var/lib/amqbroker", "/mnt/data")
    _write(CONFIG, f"{settings}store: {{journal_file_size_bytes: 4MiB}}")
    _write("/etc/systemd/system/amqbroker.service", blocks(page, "ini")[0])
    _on("chown amqbroker: /mnt/srv /mnt/data")
    _on(f"set -e\n{manual('systemd', page, 1)}")
    _check_unit()
    _back_up_a_full_disk()


def _back_up_a_full_disk() -> None:
    login = pika.PlainCredentials("app", "change me")
    with pika.BlockingConnection(pika.ConnectionParameters("mq1", credentials=login)) as connection:
        channel = connection.channel()
        channel.queue_declare("backlog", durable=True)
        channel.confirm_delivery()
        for _ in range(220):
            channel.basic_publish(
                "", "backlog", bytes(1 << 20), pika.BasicProperties(delivery_mode=2)
            )
    _await("[ $(du -sm /mnt/data | cut -f1) -lt 250 ]")
    output = _on(f"{CTL} backup /mnt/srv/linked && rm -r /mnt/srv/linked")
    assert not re.search(r"\(0 hard links|full copy", output), output
    assert "full copy" in _on(f"{CTL} backup /srv/backup/copied")
    drop_in("mq1", "ProtectSystem=strict\nReadWritePaths=/mnt/data /mnt/srv")
    _on("systemctl restart amqbroker")
    assert "full copy" in _on(f"{CTL} backup /mnt/srv/copied", refusal="free some space")
    assert not _on("ls /mnt/srv; journalctl -u amqbroker | grep 'disk alarm' || true")


def _check_unit() -> None:
    """Check what the generated unit and that of MANUAL_SETUP.md have in common."""
    assert "amqbroker" not in _on("systemd-analyze verify /etc/systemd/system/amqbroker*")
    for path in ("/tmp/before", "/var/tmp/before", "/srv/backup/before"):
        _on(f"{CTL} backup {path} && systemctl restart amqbroker")
        _on(f"amqbroker journal verify --data-dir {path}")
    _on(f"{CTL} backup /home/ops/before", refusal="ProtectHome")
    _on(f"systemctl reload amqbroker && echo 'nonsense: 1' >> {CONFIG}")
    _on("systemctl reload amqbroker", refusal="failed")
    _on(f"systemctl is-active amqbroker && {CTL} check_ready")
    _await("journalctl -u amqbroker -p err | grep 'not reloaded.*nonsense'")
    _on("systemctl restart amqbroker", refusal="failed")
    _await("journalctl -u amqbroker -p err | grep 'amqbroker: .*nonsense'")
    _on(f"sed -i /^nonsense/d {CONFIG} && systemctl start amqbroker")
    warnings = _on("journalctl -u amqbroker -p warning -o cat")
    assert not re.search(r" INFO |^<\d>", warnings, re.M), warnings
    # systemd restarts a broker that has crashed.
    _on("systemctl kill --signal KILL amqbroker")
    _await(f"{CTL} check_ready")


def _forbidden_settings() -> None:
    config = MACHINES / "mq1" / CONFIG.lstrip("/")
    before = config.read_text()
    _on("systemctl stop amqbroker && cp -a /var/lib/amqbroker /home/amqbroker")
    _apply("data_dir: /home/amqbroker", "cannot write to /home/amqbroker")
    _on("systemctl start amqbroker")
    for settings, refusal in (
        ("encryption: {key_command: sudo -n /home/ops/get-key}", "sudo exited"),
        ("encryption: {key_command: /home/ops/get-key}", "cannot run /home/ops/get-key"),
        ("definitions: {file: /home/ops/get-key}", "Permission denied"),
        ('management: {listeners: ["0.0.0.0:80"]}', "listen on port 80"),
    ):
        assert "nothing was changed" in _apply(settings, refusal)
    assert config.read_text() == before
    drop_in("mq1", LIFTED)
    assert "mq1 is ready" in _apply('management: {listeners: ["0.0.0.0:80"]}\n')
    _on("ss -Hltn | grep '0.0.0.0:80 '")


def _hang_up() -> None:
    with Path("solo/settings.yaml").open("a") as settings:
        settings.write("encryption: {key_command: sudo -n /home/ops/get-key}\n")
    shell("amqbroker cluster update solo && scp solo/mq1.tgz mq1:")
    # This keeps `systemctl stop` waiting until the terminal is gone.
    drop_in(
        "mq1",
        f"{LIFTED}\nExecStopPost=/bin/sh -c 'while pgrep -f ^sshd:.ops; do sleep 0.1; done'",
    )
    command = ["ssh", "-tt", "mq1", "sudo amqbroker cluster install --restart mq1.tgz"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as terminal:
        try:
            _await("systemctl show -p SubState amqbroker | grep stop-post")
        finally:
            terminal.kill()
    _await(f"{CTL} check_ready && ! pgrep -f 'cluster [i]nstall'")
    assert "new data is encrypted" in _on("journalctl -u amqbroker")
    drop_in("mq1", LIFTED)
