"""Test both images in place of RabbitMQ's, with the services of compose_files.toml.

container.py calls `replay` in its private namespaces. Clients use a second address of the loopback
interface, so that the broker takes them for those of another container.
"""

from __future__ import annotations

import copy
import re
import shlex
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pika
import yaml

from tests.support.polling import wait_until
from tests.support.program import Program

if TYPE_CHECKING:
    from container import Stage

SERVICES = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
CAUSES = SERVICES.pop("replacement")
RECIPE = Path(__file__).parents[1] / "config/migrate-volume.yaml"
ADDRESS = "192.0.2.1"
# Testcontainers waits for this text.
READY = "Server startup complete"
WAIT_S = 300
OWN_DATA = "/var/lib/amqbroker"
RABBITMQ_DATA = "/var/lib/rabbitmq"
GUEST = {"environment": {"RABBITMQ_DEFAULT_USER": "guest"}, "login": ["guest", "guest", "/"]}


class Service:
    """A compose service. Its volumes outlive each of its containers."""

    def __init__(self, image: Stage, settings: dict[str, Any]) -> None:
        self.image = copy.copy(image)
        self.image.environment = image.environment | settings.get("environment", {})
        self.health = settings.get("health", shlex.join(image.health_check))
        self.image.user = settings.get("user", image.user)
        self.login = settings.get("login", GUEST["login"])
        self.port = settings.get("port", 5672)
        self.mounts = {path: self.new_volume(path) for path in settings.get("volumes", ())}
        for path in settings.get("binds", ()):
            self.mounts[path] = self._new_path()
            self.mounts[path].mkdir()
        for path, text in settings.get("files", {}).items():
            self.mount_file(path, text)

    def _new_path(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.image.root.parent), "mounted")

    def new_volume(self, path: str) -> Path:
        """Create a volume as Docker does, with the owner and contents of the image's directory."""
        volume = self._new_path()
        if self.image.path(path).exists():
            subprocess.run(["cp", "-a", self.image.path(path), volume], check=True)
        volume.mkdir(exist_ok=True)
        return volume

    def mount_file(self, path: str, text: str) -> None:
        self.mounts[path] = self._new_path()
        self.mounts[path].write_text(text)

    @contextmanager
    def container(self, *command: str) -> Iterator[Program]:
        """Start a new container, with new anonymous volumes and its own /etc/rabbitmq."""
        image = self.image
        fresh = {path: self.new_volume(path) for path in (*image.volumes, "/etc/rabbitmq")}
        fresh["/dev/shm"] = self.new_volume("/var/tmp")
        with ExitStack() as stack:
            for path, source in (fresh | self.mounts).items():
                target = image.path(path)
                if not target.exists():
                    (target.mkdir if source.is_dir() else target.touch)()
                    stack.callback(target.rmdir if source.is_dir() else target.unlink)
                subprocess.run(["mount", "--bind", source, target], check=True)
                stack.callback(subprocess.run, ["umount", "--lazy", target], check=True)
            words = [*image.entrypoint, *(command or image.arguments)]
            program = Program(image.inside(words, image.user))
            program.start()
            stack.callback(program.kill)
            yield program

    @contextmanager
    def up(self, *command: str) -> Iterator[Program]:
        """Run a container, which must pass its health check and stop cleanly."""
        with self.container(*command) as program:
            program.expect_log(READY, timeout_s=WAIT_S)
            self.execute(self.health)
            yield program
            assert program.stop() == 0, program.log_tail()

    def expect_refusal(self, *patterns: str) -> None:
        with self.container() as program:
            assert program.wait(WAIT_S) == 2, program.log_tail()
            assert all(map(program.find_log, patterns)), program.log_tail()

    def execute(self, script: str) -> str:
        """Run a shell script in the running container, and return its output."""
        command = self.image.inside(["sh", "-ec", script], self.image.user)
        return subprocess.check_output(command, text=True, timeout=WAIT_S)

    def publish(self) -> int | None:
        """Store a message. Return the number of earlier ones, or None if the login is refused."""
        user, password, vhost = self.login
        login = pika.PlainCredentials(user, password)
        try:
            client = pika.BlockingConnection(
                pika.ConnectionParameters(ADDRESS, self.port, vhost, login)
            )
        except pika.exceptions.ProbableAuthenticationError:
            return None
        with client, client.channel() as channel:
            channel.confirm_delivery()
            count = channel.queue_declare("work", durable=True).method.message_count
            channel.basic_publish("", "work", b"", pika.BasicProperties(delivery_mode=2))
        return count


def expect_notes(program: Program, *beginnings: str) -> None:
    """Check that the image has printed exactly these messages."""
    notes = [line.split(" ", 1)[1] for line in program.lines if line.startswith("amqbroker: ")]
    assert len(notes) == len(beginnings), notes
    assert all(map(str.startswith, notes, beginnings)), notes


def check_service(image: Stage, settings: dict[str, Any]) -> None:
    """Start the service as it is. Then follow the image's advice, and replace the container."""
    service, remedy = Service(image, settings), settings.get("remedy", {})
    command = []
    with service.up() as program:
        expect_notes(program, *settings.get("notes", ()))
        assert service.publish() == (None if remedy else 0)
        if program.find_log("translate-config"):
            command = ["--config", "/etc/amqbroker.yaml"]
            translated = service.execute("amqbroker translate-config /etc/rabbitmq")
            service.mount_file(command[1], translated)
    service.image.environment |= remedy
    has_message = RABBITMQ_DATA in service.mounts and not remedy
    if remedy or command or has_message:
        with service.up(*command):
            assert service.publish() == int(has_message)
            service.execute(f"nc -z {ADDRESS} 15672")


def check_commands(image: Stage) -> None:
    service = Service(image, GUEST | {"volumes": [f"{RABBITMQ_DATA}/mnesia"]})
    script = "rabbitmq-plugins enable --offline rabbitmq_shovel && exec rabbitmq-server"
    with service.up("bash", "-c", script) as program:
        assert program.find_log(f"data in {RABBITMQ_DATA}/mnesia/amqbroker")
        service.execute("rabbitmqadmin declare queue name=orders")
        assert "orders" in service.execute("rabbitmqctl list_queues")
        service.execute("rabbitmq-queues check_if_node_is_quorum_critical; rabbitmq-upgrade drain")
    with service.container("--version") as program:
        assert program.wait(WAIT_S) == 0
        assert "(compiled)" in program.lines[0]


def check_used_volumes(image: Stage) -> None:
    service = Service(image, GUEST | {"volumes": [OWN_DATA]})
    with service.up("rabbitmq-server"):
        assert service.publish() == 0
    volume = service.mounts[RABBITMQ_DATA] = service.new_volume(RABBITMQ_DATA)
    (volume / "mnesia/rabbit@host").mkdir()
    with service.up() as program:
        expect_notes(program, f"the volume at {RABBITMQ_DATA} is not used", "RabbitMQ's users")
        assert service.publish() == 1

    del service.mounts[OWN_DATA]
    volume.chmod(0o755)
    with service.container() as program:
        assert program.wait(WAIT_S) == 2
        expect_notes(program, "RabbitMQ's users", f"user {image.user} cannot write to the volume")
    subprocess.run(["install", "-d", "-o", image.user, volume / "amqbroker"], check=True)
    with service.up():
        assert service.publish() == 0


def check_cause(replacement: Stage, settings: dict[str, Any]) -> None:
    service, command = Service(replacement, settings), settings.get("command", ())
    if "refusal" in settings:
        service.expect_refusal(*settings["refusal"])
        service.image.environment |= settings["remedy"]
    for count in range(2 if "binds" in settings else 1):
        with service.up(*command) as program:
            assert Path(f"/proc/{program.pid}").stat().st_uid != 0
            assert service.publish() == count
            assert all(map(program.find_log, settings.get("log", ()))), program.log_tail()
            service.execute(settings.get("check", "true"))
            if "refused" in settings:
                assert Service(replacement, {"login": settings["refused"]}).publish() is None


def check_change_of_image(image: Stage, replacement: Stage) -> None:
    """Each image finds the other's data, and the replacement takes over nothing else."""
    for path in (OWN_DATA, RABBITMQ_DATA, f"{RABBITMQ_DATA}/mnesia"):
        old, new = Service(image, GUEST | {"volumes": [path]}), Service(replacement, GUEST)
        new.mounts = old.mounts
        data = old.mounts[path] / ("" if path == OWN_DATA else "amqbroker")
        with old.up():
            assert old.publish() == 0
        (data / "file").symlink_to("/etc/passwd")
        (data / "directory").symlink_to("/etc")
        with new.up():
            assert new.publish() == 1
        assert replacement.path("/etc/passwd").stat().st_uid == 0
    old.expect_refusal(f"chown -R {image.user}")
    subprocess.run(["chown", "-R", image.user, data], check=True)
    with old.up():
        assert old.publish() == 2


def read_recipe(**values: str) -> dict[str, Any]:
    """Return the services of the migration's compose file, with its variables replaced."""
    values = {"OLD_HOST": "localhost", "ADMIN_USER": "app", "ADMIN_PASSWORD": "changed"} | values
    variable = re.compile(r"\$\$|\$\{(\w+).*?\}")
    text = variable.sub(lambda at: values.get(at[1], "") if at[1] else "$", RECIPE.read_text())
    return yaml.safe_load(text)["services"]


def check_migration(replacement: Stage, original: Stage) -> None:
    """Move a volume from RabbitMQ, back, and forward again. A client counts the messages."""
    variables = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "initial"}
    settings = {"environment": variables, "login": ["app", "changed", "/"]}
    ours = Service(replacement, settings | {"volumes": [RABBITMQ_DATA]})
    theirs, recipe = Service(original, settings), read_recipe()["rabbitmq"]
    theirs.mounts = ours.mounts

    @contextmanager
    def rabbitmq(*command: str) -> Iterator[None]:
        with theirs.container(*command) as program:
            program.expect_log(READY, timeout_s=WAIT_S)
            health = f"{recipe['healthcheck']['test']} && echo healthy || true"
            wait_until(lambda: theirs.execute(health), "RabbitMQ is healthy", WAIT_S, 1)
            yield
            theirs.execute("rabbitmqctl stop")
            program.wait(WAIT_S)

    def migrate(code: int = 0, **values: str) -> None:
        step = read_recipe(**values)["migrate"]
        service = Service(replacement, step)
        service.mounts = ours.mounts
        with service.container(*step["command"]) as program:
            assert min(program.wait(WAIT_S), 1) == code, "\n".join(program.lines)

    with rabbitmq():
        theirs.execute("rabbitmqctl change_password app changed")
        assert [theirs.publish() for _ in range(100)][-1] == 99
    ours.expect_refusal(RECIPE.name, "AMQBROKER_START_EMPTY")
    with rabbitmq(*recipe["command"]):
        migrate(1, ADMIN_USER="stranger")
        ours.expect_refusal(RECIPE.name)
        migrate()
    with ours.up() as program:
        expect_notes(program)
        assert ours.publish() == 100
        assert not re.search("guest|stranger", ours.execute("rabbitmqctl list_users"))
    with rabbitmq(*recipe["command"]):
        migrate(OPTIONS="--rollback")
        assert theirs.publish() == 101
    with rabbitmq(*recipe["command"]):
        migrate()
    with ours.up():
        assert ours.publish() == 102
    print("100 messages moved from RabbitMQ's volume, 101 back, and 102 forward again")


def replay(image: Stage, replacement: Stage, original: Stage) -> None:
    """Run all checks, and raise at the first failure."""
    subprocess.run(["ip", "address", "add", ADDRESS, "dev", "lo"], check=True)
    for name, settings in SERVICES.items():
        print(f"--- {name}: {settings['source']}", flush=True)
        check_service(image, settings)
    check_commands(image)
    check_used_volumes(image)
    Service(image, CAUSES["password file"]).expect_refusal("anyone could log in as 'app'")
    for name, settings in CAUSES.items():
        print(f"--- replacement: {name}", flush=True)
        check_cause(replacement, settings)
    check_change_of_image(image, replacement)
    check_migration(replacement, original)
    print(f"the images passed the checks of {len(SERVICES) + len(CAUSES)} services, and of volumes")
