"""One broker inside a test."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, TypeVar, final
from urllib.parse import quote

from msgspec.structs import replace

from amqbroker.config import Config, Listener, User, load
from amqbroker.core.broker import Broker as Core
from amqbroker.server.listeners import Address, Listeners
from amqbroker.testing.broker_thread import BrokerThread, Clocks, temporary_folder
from amqbroker.testing.inspection import Inspection, default_vhost
from amqbroker.testing.quiescence import wait_for_input

# Unless a test asks for the HTTP API.
NO_MANAGEMENT: Final[dict[str, object]] = {"listeners": [], "metrics_listeners": []}

AnyListener = TypeVar("AnyListener", bound=Listener)


@final
class Broker(Inspection):
    """A running broker: where clients find it, the configuration that it runs with, and what a test
    can do to it.

    `host` and `port` are the first listener's, or the first TLS listener's if there is no other;
    `tls_port` is 0 without TLS listeners, and `http_port` without the HTTP API.
    """

    def __init__(self, host: str, port: int, tls_port: int, config: Config) -> None:
        self.host = host
        self.port = port
        self.tls_port = tls_port
        self.config = config
        self.http_port = 0
        # The same with the addresses that it had last, for the next start.
        self._next_config = config
        self._life: BrokerThread | None = None
        self._is_killed = False

    @property
    def url(self) -> str:
        """`amqp://user:password@host:port/`, with the first user and the first virtual host.

        So Python's clients read it; to those of most other languages an empty path is an empty
        name: add `%2F`.
        """
        return self.url_of(vhost=default_vhost(self.config))

    def url_of(self, user: str | None = None, vhost: str = "/") -> str:
        """The URL for one of the configured users (the first; that of `first_start` if there are
        none) and a virtual host."""
        login = self._login(user)
        host = f"[{self.host}]" if ":" in self.host else self.host
        path = "" if vhost == "/" else quote(vhost, safe="")
        return f"amqp://{login}@{host}:{self.port}/{path}"

    @property
    def management_url(self) -> str:
        """`http://user:password@host:port` of the HTTP API, which is there for whoever asks:
        `broker(management={"listeners": ["127.0.0.1:0"]})`. Empty without."""
        return f"http://{self._login(None)}@127.0.0.1:{self.http_port}" if self.http_port else ""

    # What fails.

    def restart(self) -> None:
        """Stop the broker, or go on after `kill`, and start it again on the same addresses. Durable
        queues and persistent messages are still there."""
        if not self._is_killed:
            self._end()
        self._begin(self._running().outside)

    def kill(self) -> None:
        """End the broker as `kill -9` does: it writes and says nothing more. `restart` starts it
        again, with what was on disk."""
        self._running().kill()
        self._is_killed = True

    def reset(self) -> None:
        """Begin anew on the same addresses: no client is connected, and queues, exchanges, users
        and messages are those of a first start. So many tests can share one broker."""
        if not self._is_killed:
            self.kill()
        for path in Path(self.config.data_dir).iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        self._begin(Clocks())

    def block(self) -> None:
        """Block all publishers, as a full disk does, until `unblock`."""
        self._set_alarm(is_on=True)

    def unblock(self) -> None:
        """End `block`."""
        self._set_alarm(is_on=False)

    def pass_time(self, seconds: float) -> None:
        """Set the broker's time of day forward: messages expire, and delayed ones arrive, as if so
        many seconds had passed. Connections do not notice."""
        life = self._running()
        wait_for_input([life])
        life.outside.ahead_s += seconds

        async def go_on() -> None:
            runner = life.runner
            runner.node.look_at_clock(runner.now)
            runner.end_turn()
            await runner.wait_turn()
            while runner.node.has_work():
                runner.end_turn()
                await runner.wait_turn()
                await runner.wait_durable(runner.node.broker.journal.position)

        life.run(go_on)

    def _set_alarm(self, *, is_on: bool) -> None:
        life = self._running()

        def set_alarm(broker: Core) -> None:
            broker.alarms.nodes_low_on_disk = ["that the test plays"] if is_on else []
            broker.alarms_changed()

        life.call(lambda: life.runner.administer(set_alarm))

    def _login(self, user: str | None) -> str:
        first = self.config.first_start
        users = self.config.users or (User(first.user, password=first.password),)
        known = next(item for item in users if user is None or item.name == user)
        return f"{quote(known.name, safe='')}:{quote(known.password or '', safe='')}"

    # Its lives.

    def _serving(self) -> list[BrokerThread]:
        return [self._running()]

    def _running(self) -> BrokerThread:
        assert self._life is not None, "only a broker that `broker()` started can do this"
        return self._life

    def _begin(self, outside: Clocks) -> None:
        self._life = BrokerThread(self._next_config, outside)
        self._is_killed = False
        listeners = self._life.wait()
        self._next_config = _with_addresses(self.config, listeners)
        self.host, self.port = [*listeners.addresses, *listeners.tls_addresses][0]
        self.tls_port = listeners.tls_addresses[0][1] if listeners.tls_addresses else 0
        self.http_port = next((port for _, port in _http_addresses(listeners, "http")), 0)

    def _end(self) -> None:
        self._running().begin_stop()
        self._running().end()


def _with_addresses(config: Config, listeners: Listeners) -> Config:
    """The same, with the ports that the system chose, so that a restart has them again."""
    management = replace(
        config.management,
        listeners=_found(config.management.listeners, _http_addresses(listeners, "http")),
        metrics_listeners=_found(
            config.management.metrics_listeners, _http_addresses(listeners, "http/prometheus")
        ),
    )
    return replace(
        config,
        listeners=_found(config.listeners, listeners.addresses),
        tls_listeners=_found(config.tls_listeners, listeners.tls_addresses),
        management=management,
    )


def _found(wanted: Sequence[AnyListener], found: Sequence[Address]) -> tuple[AnyListener, ...]:
    """A name may stand for several addresses: then it stays."""
    if len(wanted) != len(found):
        return tuple(wanted)
    return tuple(
        replace(each, host=host, port=port)
        for each, (host, port) in zip(wanted, found, strict=True)
    )


def _http_addresses(listeners: Listeners, protocol: str) -> list[Address]:
    return [
        (str(each["host"]), int(str(each["port"])))
        for each in listeners.http
        if each["protocol"] == protocol
    ]


@contextmanager
def broker(**settings: object) -> Iterator[Broker]:
    """Start a broker, and stop it when the block is left.

    Settings are those of the configuration file, as plain values or paths:
    `broker(limits={"heartbeat_s": 1}, data_dir=tmp_path)`. Whoever names virtual hosts names
    users with permissions there as well: the user `guest` may enter `/` only. Raises ConfigError
    for a wrong setting, StartError or DiskError if the broker cannot start.
    """
    with ExitStack() as stack:
        if "data_dir" not in settings:
            settings["data_dir"] = stack.enter_context(temporary_folder())
        found = Broker("", 0, 0, configured(settings))
        found._begin(Clocks())
        try:
            yield found
        finally:
            if not found._is_killed:
                found._end()


def configured(settings: Mapping[str, object]) -> Config:
    """The configuration of one more broker. Raises ConfigError."""
    environ = {"HOME": os.environ.get("HOME", "")}
    options = {"listeners": ["127.0.0.1:0"], "management": NO_MANAGEMENT, **settings}
    return load(environ=environ, options={key: _plain(item) for key, item in options.items()})


def _plain(value: object) -> object:
    """Replace the paths in a setting with their text."""
    if isinstance(value, Mapping):
        return {key: _plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    return os.fspath(value) if isinstance(value, os.PathLike) else value
