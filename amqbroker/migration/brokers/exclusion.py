"""Keeps two runs from working on the same queues, or overwriting each other's record.

On one node, runs exclude each other with file locks, which end with their process. Other nodes see
a run's *claim*, a global parameter. A run writes its claim before it reads the others, so at least
one of two simultaneous runs notices the other.
"""

import fcntl
import os
import secrets
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import blake2b
from typing import Final

from amqbroker.console.client import EXIT_UNAVAILABLE, BrokerError, data_dir, request
from amqbroker.migration.brokers import local
from amqbroker.store.directory import ID_FILE_NAME

CLAIM_PREFIX: Final = "migration_run_"


@contextmanager
def file_lock(name: str, mode: int = fcntl.LOCK_EX) -> Iterator[None]:
    """Lock a file in the data directory. Raises `BrokerError`."""
    path = data_dir() / f"migration-{name}.lock"
    with ExitStack() as stack:
        try:
            # Reading suffices, so the broker's user can lock a file that root has created.
            descriptor = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_NOFOLLOW, 0o644)
            stack.callback(os.close, descriptor)
            fcntl.flock(descriptor, mode)
        except BlockingIOError:
            raise _unavailable("another migration is running on this node: end it first") from None
        except OSError as error:
            raise _unavailable(f"cannot lock {path}: {error.strerror}") from None
        yield


@contextmanager
def claim(vhost: str) -> Iterator[str]:
    """Reserve one virtual host, or all of them. Yield a random token that the claim contains."""
    # This explains a missing broker better than a failing lock does.
    request("ping")
    scope, token = _digest(vhost), secrets.token_hex(8)
    prefix = f"{CLAIM_PREFIX}{_digest(_node_id())}_"
    mode = fcntl.LOCK_SH if vhost else fcntl.LOCK_EX
    with file_lock("all", mode | fcntl.LOCK_NB), file_lock(scope, fcntl.LOCK_EX | fcntl.LOCK_NB):
        value = {"host": socket.gethostname(), "token": token}
        request("set_global_parameter", name=prefix + scope, value=value)
        try:
            for row in local.rows("list_global_parameters", columns=["name"]):
                name = row["name"]
                if name.startswith(CLAIM_PREFIX) and not name.startswith(prefix):
                    raise _unavailable(
                        f"a migration was started on {local.global_parameter(name).get('host')}: "
                        f"continue there, or if it has ended, run clear_global_parameter {name}"
                    )
                if name.startswith(prefix) and name != prefix + scope and not vhost:
                    request("clear_global_parameter", name=name)
            yield token
        finally:
            # A claim that stays does not hinder the next run on this node.
            with suppress(BrokerError):
                request("clear_global_parameter", name=prefix + scope)


def _node_id() -> str:
    try:
        return (data_dir() / ID_FILE_NAME).read_bytes().hex()
    except FileNotFoundError:
        # A single broker has no id.
        return ""
    except OSError as error:
        raise _unavailable(f"cannot read {error.filename}: {error.strerror}") from None


def _digest(text: str) -> str:
    return blake2b(text.encode("utf-8", "surrogateescape"), digest_size=6).hexdigest()


def _unavailable(text: str) -> BrokerError:
    return BrokerError("unavailable", EXIT_UNAVAILABLE, text)
