"""Finds, prepares and starts a ZooKeeper server, from Debian's package or Apache's archive."""

import os
import shutil
import sys
from pathlib import Path
from typing import Final

import click

from amqbroker import presence
from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.deployment.setup.files import SetupError, write_file
from amqbroker.errors import DiskError

# The variables that select an installation. The systemd unit gets their values from `install`.
VARIABLES: Final = ("JAVA_HOME", "ZOOKEEPER_HOME")

_DEBIAN: Final = Path("/usr/share/java")
# Debian's zookeeper.jar names its other dependencies, but not those for logging and TLS.
_DEBIAN_JARS: Final = (
    *("zookeeper", "slf4j-simple"),
    *("netty-codec", "netty-resolver", "netty-transport-native-unix-common"),
)
_OPTIONS: Final = (
    # The server holds a few kilobytes and is mostly idle.
    *("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"),
    "-XX:+ExitOnOutOfMemoryError",
    # Writes are so rare that their code would stay interpreted, yet a bypass waits for one.
    "-XX:CompileThresholdScaling=0.01",
    # An election looks up the servers in turn, and a silent name server delays each lookup by 5 s.
    # The addresses must outlast that round, but expire, because a replaced machine has another.
    *("-Dsun.net.inetaddr.ttl=30", "-Dsun.net.inetaddr.negative.ttl=1"),
    # Every health probe would otherwise be logged.
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.log.org.apache.zookeeper.server.quorum=info",
)
_MAIN: Final = "org.apache.zookeeper.server.quorum.QuorumPeerMain"


@click.command("zookeeper")
@click.argument("config", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--pod-secret",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Run in a pod of the Helm chart, with the TLS Secret that is mounted here.",
)
def zookeeper(config: Path, pod_secret: Path | None) -> None:
    """Run a ZooKeeper server with the zoo.cfg file CONFIG.

    It uses Apache's binary archive in ZOOKEEPER_HOME or /opt/zookeeper, or else Debian's package,
    and the Java in JAVA_HOME or on the PATH.

    In a pod, the host name selects the server's id. The Secret is copied to the key store and trust
    store, and a change restarts the server. While it serves, the file `ready` exists beside them.
    """
    try:
        if pod_secret:
            from amqbroker.deployment.setup.kubernetes.zookeeper_pod import ZooKeeperPod

            pod = ZooKeeperPod(config, pod_secret)
            prepare_directory(pod.data, pod.id, may_vote_empty=False)
            sys.exit(pod.run(server_command()))
        command = [*server_command(), str(config.absolute())]
    except SetupError as error:
        fail(EXIT_FAILED, *error.args)
    except (DiskError, OSError) as error:
        fail(EXIT_FAILED, str(error))
    os.execv(command[0], command)


def server_command() -> list[str]:
    """Return the command that runs a server, without its last argument, the configuration file."""
    java, *class_path = find_software()
    return [str(java), *_OPTIONS, "-cp", ":".join(map(str, class_path)), _MAIN]


def find_software() -> list[Path]:
    """Return the Java executable, followed by ZooKeeper's class path."""
    java_home, home = map(os.environ.get, VARIABLES)
    java = shutil.which(f"{java_home}/bin/java" if java_home else "java")
    archive = Path(home or "/opt/zookeeper")
    class_path: list[Path] = []
    if any(archive.glob("lib/zookeeper-*.jar")):
        class_path = [archive / "conf", archive / "lib" / "*"]
    elif not home and presence.exists(_DEBIAN / "zookeeper.jar"):
        class_path = [_DEBIAN / f"{name}.jar" for name in _DEBIAN_JARS]
    problems = []
    if not java:
        problems.append(
            f"JAVA_HOME is {java_home}, which has no bin/java: correct or unset it"
            if java_home
            else "Java is not installed: run `apt install default-jre-headless`, or set JAVA_HOME"
        )
    if not class_path:
        problems.append(
            f"ZOOKEEPER_HOME is {home}, which has no lib/zookeeper-*.jar: correct or unset it"
            if home
            else "ZooKeeper is not installed: run `apt install libzookeeper-java`, or unpack "
            f"Apache's binary archive (3.7 or later) as {archive}"
        )
    if problems:
        raise SetupError(*problems)
    return [Path(str(java)), *class_path]


def has_data(directory: Path) -> bool:
    return any(any(directory.glob(f"version-2/{kind}.*")) for kind in ("snapshot", "log"))


def prepare_directory(directory: Path, server_id: int, *, may_vote_empty: bool) -> None:
    """Give a server its number. With `may_vote_empty`, it can help to start an empty ensemble."""
    if may_vote_empty and not has_data(directory):
        # A server that has waited without data has recorded an epoch that fits no database.
        for epoch in directory.glob("version-2/*Epoch"):
            epoch.unlink()
        # ZooKeeper deletes this marker at its next start.
        write_file(directory / "initialize", "", 0o644)
    write_file(directory / "myid", f"{server_id}\n", 0o644)
