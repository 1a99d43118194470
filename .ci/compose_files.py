"""Test the images with Docker Compose and Testcontainers. container.py provides the engine.

The services are those of compose_files.toml. Clients use published ports, so that the broker takes
them for those of another host.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import tomllib
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pika
from testcontainers.community.rabbitmq import RabbitMqContainer

ROOT = Path(__file__).parents[1]
sys.path.append(str(ROOT))

from tests.support.polling import wait_until  # noqa: E402 (needs ROOT on the path)

SERVICES = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
CAUSES = SERVICES.pop("replacement")
RECIPE = ROOT / "config/migrate-volume.yaml"
STANDARD, REPLACEMENT, ORIGINAL = "amqbroker", "amqbroker-rabbitmq", "debian-rabbitmq"
# Scripts and Testcontainers wait for this text.
READY = "Server startup complete"
WAIT_S = 300
OWN_DATA = "/var/lib/amqbroker"
RABBITMQ_DATA = "/var/lib/rabbitmq"
# In the official image, unlike in Debian's package, other users can list the nodes.
SHOW_NODES = f"chmod 755 {RABBITMQ_DATA}/mnesia"
GUEST = {"environment": {"RABBITMQ_DEFAULT_USER": "guest"}, "login": ["guest", "guest", "/"]}
COMPOSE_KEYS = ("user", "command", "hostname", "cap_drop", "cap_add", "read_only")
SCRATCH = tempfile.TemporaryDirectory()
numbers = count()


def run(*words: object, code: int | None = 0, **variables: str) -> subprocess.CompletedProcess[str]:
    command, environment = [*map(str, words)], os.environ | variables
    done = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=WAIT_S)
    assert code in (None, done.returncode), f"{command}: {done.stdout}{done.stderr}"
    return done


def new_directory(mode: int = 0o755) -> Path:
    directory = Path(tempfile.mkdtemp(dir=SCRATCH.name))
    directory.chmod(mode)
    return directory


class Service:
    """A compose file with one service. `mounts` has a volume's name or a host's path by target."""

    def __init__(self, image: str, settings: dict[str, Any]) -> None:
        self.image = image
        self.project = f"project{next(numbers)}"
        self.name = f"{self.project}-mq"
        self.keys = {key: settings[key] for key in COMPOSE_KEYS if key in settings}
        if "health" in settings:
            self.keys["healthcheck"] = {"test": settings["health"]}
        self.environment = dict(settings.get("environment", {}))
        self.login = settings.get("login", GUEST["login"])
        self.port = settings.get("port", 5672)
        self.mounts: dict[str, str | Path] = {}
        for path in settings.get("volumes", ()):
            self.mounts[path] = f"volume{next(numbers)}"
        for path in settings.get("binds", ()):
            self.mounts[path] = new_directory(settings.get("mode", 0o755))
        for path, text in settings.get("files", {}).items():
            self.mount_file(path, text)

    def mount_file(self, path: str, text: str) -> None:
        file = self.mounts[path] = new_directory() / "file"
        file.write_text(text)

    def compose(self, *words: str) -> None:
        service = self.keys | {
            "image": self.image,
            "container_name": self.name,
            "environment": self.environment,
            "ports": [f"127.0.0.1:5672:{self.port}"],
            "volumes": [f"{source}:{path}" for path, source in self.mounts.items()],
        }
        volumes = {each: {"name": each} for each in self.mounts.values() if isinstance(each, str)}
        file = Path(SCRATCH.name, "compose.json")
        text = json.dumps({"services": {"mq": service}, "volumes": volumes})
        file.write_text(text.replace("$", "$$"))
        run("docker-compose", "-p", self.project, "-f", file, *words)

    def log(self) -> str:
        done = run("podman", "logs", self.name)
        return done.stdout + done.stderr

    def state(self) -> dict[str, Any]:
        return json.loads(run("podman", "inspect", self.name).stdout)[0]["State"]

    def start(self) -> None:
        """Create or replace the container, and wait until it has started or exited."""
        self.compose("up", "-d", "--force-recreate", "-t", "60")
        wait_until(lambda: READY in self.log() or not self.state()["Running"], "started", WAIT_S)

    @contextmanager
    def up(self) -> Iterator[None]:
        """Run a container, which must pass its health check and stop cleanly."""
        self.start()
        assert self.state()["Running"], self.log()
        if self.image != ORIGINAL:
            health = run("podman", "healthcheck", "run", self.name, code=None)
            assert (health.returncode, health.stdout) == (0, ""), (self.state(), self.log())
        yield
        self.compose("stop", "-t", "60")
        assert self.state()["ExitCode"] == 0, self.log()
        self.compose("down")

    def expect_refusal(self, *patterns: str) -> None:
        self.start()
        assert self.state()["ExitCode"] == 2, self.log()
        self.expect_log(*patterns)
        self.compose("down")

    def expect_log(self, *patterns: str) -> None:
        log = self.log()
        assert all(re.search(each, log) for each in patterns), log

    def expect_notes(self, *beginnings: str) -> None:
        """Check that the image has printed exactly these messages."""
        notes = re.findall("(?m)^amqbroker: (.*)", self.log())
        assert len(notes) == len(beginnings), notes
        assert all(map(str.startswith, notes, beginnings, strict=False)), notes

    def execute(self, script: str) -> str:
        """Run a shell script in the running container, and return its output."""
        return run("podman", "exec", self.name, "sh", "-ec", script).stdout

    def publish(self, login: list[str] | None = None) -> int | None:
        """Store a message. Return the number of earlier ones, or None if the login is refused."""
        user, password, vhost = login or self.login
        credentials = pika.PlainCredentials(user, password)
        try:
            return publish(pika.ConnectionParameters("127.0.0.1", 5672, vhost, credentials))
        except pika.exceptions.ProbableAuthenticationError:
            return None


def publish(parameters: pika.ConnectionParameters) -> int:
    with pika.BlockingConnection(parameters) as client, client.channel() as channel:
        channel.confirm_delivery()
        earlier = channel.queue_declare("work", durable=True).method.message_count
        channel.basic_publish("", "work", b"", pika.BasicProperties(delivery_mode=2))
    return earlier


def check_service(settings: dict[str, Any]) -> None:
    """Start the service as it is. Then follow the image's advice, and replace the container."""
    service, remedy = Service(STANDARD, settings), settings.get("remedy", {})
    if "refusal" in settings:
        service.expect_refusal(*settings["refusal"])
        service.environment |= settings["consent"]
    with service.up():
        service.expect_notes(*settings.get("notes", ()))
        assert service.publish() == (None if remedy else 0)
        if "translate-config" in service.log():
            service.keys["command"] = ["--config", "/etc/amqbroker.yaml"]
            translated = service.execute("amqbroker translate-config /etc/rabbitmq")
            service.mount_file("/etc/amqbroker.yaml", translated)
    service.environment |= remedy
    has_message = RABBITMQ_DATA in service.mounts and not remedy
    if remedy or "command" in service.keys or has_message:
        with service.up():
            assert service.publish() == int(has_message)
            service.execute('nc -z "$(hostname)" 15672')


def check_commands() -> None:
    script = "rabbitmq-plugins enable --offline rabbitmq_shovel && exec rabbitmq-server"
    settings = {"volumes": [f"{RABBITMQ_DATA}/mnesia"], "command": ["bash", "-c", script]}
    service = Service(STANDARD, GUEST | settings)
    with service.up():
        service.expect_log(f"data in {RABBITMQ_DATA}/mnesia/amqbroker")
        service.execute("rabbitmqadmin declare queue name=orders")
        assert "orders" in service.execute("rabbitmqctl list_queues")
        service.execute(
            "python3 -c 'import ssl; assert ssl.create_default_context().get_ca_certs()'"
        )
        assert (
            service.execute("amqbroker sample-config")
            == (ROOT / "config/amqbroker.yaml").read_text()
        )
        assert service.execute("ls /opt/amqbroker/bin").count("pip") == 0
        service.execute("rabbitmq-queues check_if_node_is_quorum_critical; rabbitmq-upgrade drain")
    assert "(compiled)" in run("podman", "run", "--rm", STANDARD, "--version").stdout
    run("podman", "run", "--rm", "amqbroker-zookeeper", "--help")


def check_example() -> None:
    compose = ("docker-compose", "-f", ROOT / "config/compose.yaml")
    run(*compose, "up", "--wait", "--no-build", AMQP_PASSWORD="secret")
    assert Service(STANDARD, {}).publish(["app", "secret", "/"]) == 0
    run(*compose, "down", AMQP_PASSWORD="secret")


def check_testcontainers() -> None:
    for image in (STANDARD, REPLACEMENT):
        with RabbitMqContainer(image, username="app", password="secret") as container:
            assert publish(container.get_connection_params()) == 0


def check_used_volumes() -> None:
    service = Service(STANDARD, GUEST | {"volumes": [OWN_DATA], "command": ["rabbitmq-server"]})
    with service.up():
        assert service.publish() == 0
    volume = service.mounts[RABBITMQ_DATA] = new_directory()
    (volume / "mnesia/rabbit@host").mkdir(parents=True)
    with service.up():
        service.expect_notes(f"the volume at {RABBITMQ_DATA} is not used", "RabbitMQ's users")
        assert service.publish() == 1

    del service.mounts[OWN_DATA]
    service.expect_refusal("RabbitMQ's users", "user 5672 cannot write to the volume")
    run("install", "-d", "-o", 5672, volume / "amqbroker")
    with service.up():
        assert service.publish() == 0


def check_cause(settings: dict[str, Any]) -> None:
    service = Service(REPLACEMENT, settings)
    if "refusal" in settings:
        service.expect_refusal(*settings["refusal"])
        service.environment |= settings.get("remedy", {})
        service.keys |= settings.get("remedy_keys", {})
    for earlier in range(2 if "binds" in settings else 1):
        with service.up():
            assert READY in run("podman", "logs", service.name).stdout
            assert service.execute("stat -c %u /proc/1") != "0\n"
            assert service.publish() == earlier
            service.expect_log(*settings.get("log", ()))
            service.execute(settings.get("check", "true"))
            if "refused" in settings:
                assert service.publish(settings["refused"]) is None


def check_setup_container() -> None:
    service = Service(REPLACEMENT, {"volumes": [RABBITMQ_DATA]})
    command = (REPLACEMENT, "rabbitmqctl", "-n", "rabbit@mq", "add_vhost", "app")
    with service.up():
        assert "data volume" in run("podman", "run", "--rm", *command, code=69).stderr
        run("podman", "run", "--rm", "--volumes-from", service.name, *command)
        assert "app" in service.execute("rabbitmqctl list_vhosts")


def check_change_of_image() -> None:
    """Each image finds the other's data, and the replacement takes over nothing else."""
    for path in (OWN_DATA, RABBITMQ_DATA, f"{RABBITMQ_DATA}/mnesia"):
        old, new = Service(STANDARD, GUEST), Service(REPLACEMENT, GUEST)
        volume = old.mounts[path] = new.mounts[path] = new_directory()
        os.chown(volume, 5672, 0)
        data = volume / ("" if path == OWN_DATA else "amqbroker")
        with old.up():
            assert old.publish() == 0
        (data / "file").symlink_to("/etc/passwd")
        (data / "directory").symlink_to("/etc")
        with new.up():
            assert new.publish() == 1
            assert new.execute("stat -c %u /etc /etc/passwd").split() == ["0", "0"]
    old.expect_refusal("chown -R 5672")
    run("chown", "-R", 5672, data)
    with old.up():
        assert old.publish() == 2


def migrate(code: int = 0, **variables: str) -> None:
    """Run the migration as the manual says. With `--rm`, podman 4.3 would lose the exit code."""
    variables = {
        "OLD_IMAGE": ORIGINAL,
        "ADMIN_USER": "app",
        "ADMIN_PASSWORD": "changed",
    } | variables
    run("docker-compose", "-f", RECIPE, "run", "-T", "migrate", code=code, **variables)
    run("docker-compose", "-f", RECIPE, "down", "--remove-orphans", **variables)


def check_migration() -> None:
    """Move a volume from RabbitMQ, back, and forward again. A client counts the messages."""
    variables = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "initial"}
    settings = {"environment": variables, "login": ["app", "changed", "/"], "hostname": "mq"}
    ours = Service(REPLACEMENT, settings | {"volumes": [RABBITMQ_DATA]})
    theirs = Service(ORIGINAL, settings)
    theirs.mounts = ours.mounts
    volume = {"VOLUME": str(ours.mounts[RABBITMQ_DATA]), "OLD_HOST": "mq"}
    with theirs.up():
        theirs.execute(f"{SHOW_NODES}; rabbitmqctl change_password app changed")
        assert [theirs.publish() for _ in range(100)][-1] == 99
    ours.expect_refusal(RECIPE.name, "AMQBROKER_START_EMPTY")
    migrate(1, ADMIN_USER="stranger", **volume)
    ours.expect_refusal(RECIPE.name)
    migrate(**volume)
    with ours.up():
        ours.expect_notes("if guest exists from an earlier start")
        assert ours.publish() == 100
        assert not re.search("guest|stranger", ours.execute("rabbitmqctl list_users"))
        # The replacement must not take a closed directory from the RabbitMQ that runs beside it.
        ours.execute(f"chmod 750 {RABBITMQ_DATA}/mnesia")
    migrate(OPTIONS="--rollback", **volume)
    with theirs.up():
        assert theirs.publish() == 101
    migrate(**volume)
    with ours.up():
        assert ours.publish() == 102
    print("100 messages moved from RabbitMQ's volume, 101 back, and 102 forward again")


def check_anonymous_volume() -> None:
    """Change only the image of a service without volumes. Fetch RabbitMQ's message later."""
    service = Service(ORIGINAL, {})
    service.start()
    assert service.publish() == 0
    host = service.execute(f"{SHOW_NODES}; hostname").strip()
    service.image = REPLACEMENT
    service.start()
    service.expect_notes("warning: RabbitMQ's users")
    assert service.publish() == 0
    volume = run("podman", "inspect", "-f", "{{(index .Mounts 0).Name}}", service.name).stdout
    service.compose("stop", "-t", "60")
    migrate(VOLUME=volume.strip(), OLD_HOST=host, ADMIN_USER="guest", ADMIN_PASSWORD="guest")
    with service.up():
        service.expect_notes()
        assert service.publish() == 2


def check_password_file() -> None:
    Service(STANDARD, CAUSES["password file"]).expect_refusal("anyone could log in as 'app'")


def main(patterns: list[str]) -> None:
    """Run the checks whose names contain one of the patterns, and raise at the first failure."""
    checks = [(name, check_service, settings) for name, settings in SERVICES.items()]
    checks += [(f"replacement: {name}", check_cause, each) for name, each in CAUSES.items()]
    for check in (
        *(check_example, check_testcontainers, check_commands, check_used_volumes),
        *(check_password_file, check_setup_container, check_change_of_image),
        *(check_anonymous_volume, check_migration),
    ):
        checks.append((check.__name__, check))
    for name, check, *arguments in checks:
        if any(each in name for each in patterns or [""]):
            print(f"--- {name}", flush=True)
            check(*arguments)
    print("the images passed the checks")


if __name__ == "__main__":
    warnings.simplefilter("ignore", DeprecationWarning)
    main(sys.argv[1:])
