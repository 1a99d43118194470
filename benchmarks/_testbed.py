"""Brokers that take turns in one benchmark run: this build, another build, and RabbitMQ."""

import argparse
import json
import ssl
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import trustme
from _broker import Installed, build_amqload, median, run_amqload
from load.run_workloads import listeners

from interop.rabbitmq_comparison import brokers
from interop.rabbitmq_comparison.installed import in_prefix
from tests.support.ports import free_port

# The names of the brokers in results.
THIS, OTHER, RABBITMQ = "amqbroker", "against", "RabbitMQ"

# The named figures of one run.
Figures = dict[str, float]


@dataclass(frozen=True)
class Target:
    """A running broker. `crash` kills it with SIGKILL, and restarts it on the same ports."""

    port: int
    tls_port: int
    http_port: int
    amqload: Path
    crash: Callable[[], None]
    data_dir: Path | None = None
    # A context that trusts the broker's certificate.
    tls: ssl.SSLContext | None = None

    def pids(self) -> list[int]:
        """Return the ids of the broker's processes."""
        return listeners(self.port)

    def load(self, *options: str) -> Figures:
        """Run the load generator against this broker."""
        pids = ",".join(map(str, self.pids()))
        return run_amqload(self.amqload, f"127.0.0.1:{self.port}", "--pid", pids, *options)


@dataclass(frozen=True)
class Testbed:
    """The brokers by name."""

    targets: dict[str, Target]


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the brokers and the number of rounds."""
    parser.add_argument("--against", type=Path, help="another checkout or virtual environment")
    parser.add_argument("--rabbitmq", type=Path, metavar="PREFIX", help="compare with RabbitMQ")
    parser.add_argument("--rounds", type=int, default=3, help="runs per broker (%(default)s)")


def builds(options: argparse.Namespace) -> dict[str, Installed]:
    """Return the amqbroker builds to measure."""
    found = {THIS: Installed(options.python)}
    if options.against:
        found[OTHER] = Installed.at(options.against, options.python)
    return found


@contextmanager
def testbed(options: argparse.Namespace, http: bool = False) -> Iterator[Testbed]:  # noqa: PT028
    """Start the brokers that the options select, with empty data directories.

    RabbitMQ's management plugin costs CPU time, so it runs only with `http`.
    """
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name, ExitStack() as stack:
        directory = Path(name)
        amqload = build_amqload(directory)
        authority, tls = trustme.CA(), ssl.create_default_context()
        authority.configure_trust(tls)
        certificate = directory / "broker.pem"
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(certificate)
        targets = {
            name: _start_amqbroker(stack, installed, directory / name, certificate, amqload)
            for name, installed in builds(options).items()
        }
        if options.rabbitmq:
            targets[RABBITMQ] = _start_rabbitmq(
                stack, options.rabbitmq, certificate, amqload, free_port() if http else 0
            )
        yield Testbed({name: replace(target, tls=tls) for name, target in targets.items()})


def _start_amqbroker(
    stack: ExitStack, installed: Installed, home: Path, certificate: Path, amqload: Path
) -> Target:
    tls_port, http_port = free_port(), free_port()
    home.mkdir()
    config = home / "config.yaml"
    tls = {"tls_listeners": [f"127.0.0.1:{tls_port}"], "tls": {"certificate": str(certificate)}}
    management = {"listeners": [f"127.0.0.1:{http_port}"], "metrics_listeners": []}
    config.write_text(json.dumps(tls | {"management": management}))
    arguments = ("--config", str(config))
    broker = stack.enter_context(installed.broker(home, free_port(), arguments))
    return Target(
        broker.port,
        tls_port,
        http_port,
        amqload,
        lambda: broker.restart(kill=True),
        broker.data_dir,
    )


def _start_rabbitmq(
    stack: ExitStack, prefix: Path, certificate: Path, amqload: Path, http_port: int
) -> Target:
    tls_port = free_port()
    settings = (
        f"listeners.ssl.1 = 127.0.0.1:{tls_port}\nssl_options.verify = verify_none\n"
        f"ssl_options.certfile = {certificate}\nssl_options.keyfile = {certificate}\n"
    )
    installed = in_prefix(prefix.resolve())
    broker = stack.enter_context(
        brokers.rabbitmq("", False, http_port, installed, settings=settings)
    )

    def crash() -> None:
        broker.controls.kill()
        broker.controls.start()

    return Target(broker.address.port, tls_port, http_port, amqload, crash)


def in_turns(runs: dict[str, Callable[[], Figures]], rounds: int) -> dict[str, Figures]:
    """Call each broker's function once per round, and return the median of every figure."""
    results = [{broker: run() for broker, run in runs.items()} for _ in range(rounds)]
    return {broker: _medians([each[broker] for each in results]) for broker in runs}


def _medians(rounds: list[Figures]) -> Figures:
    """Return the median of each figure over the rounds that measured it."""
    names = dict.fromkeys(name for figures in rounds for name in figures)
    return {name: median(each[name] for each in rounds if name in each) for name in names}
