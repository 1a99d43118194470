"""Finds the nodes that lack a change of the cluster directory, for `ctl cluster_status`."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

import click
import msgspec

from amqbroker.console.client import BrokerError
from amqbroker.console.remote import Remote
from amqbroker.deployment.setup.files import PLAN_FILE

_TIMEOUT_S: Final = 10.0


class _Plan(msgspec.Struct):
    required_revision: int = 0


def outdated_nodes(remote_file: Path, names: list[str]) -> list[str]:
    """Return the nodes whose bundle is older than the plan, or another node's bundle, requires."""

    def revisions(name: str) -> tuple[int, int]:
        with (
            suppress(BrokerError, click.UsageError, ValueError),
            Remote(str(remote_file), "status", name).connect(_TIMEOUT_S) as client,
        ):
            subject = client.certificate_subject()
            return int(subject.get("serialNumber", 0)), int(subject.get("dnQualifier", 0))
        return 0, 0

    with ThreadPoolExecutor() as pool:
        found = dict(zip(names, pool.map(revisions, names), strict=True))
    plan = _Plan()
    with suppress(OSError, msgspec.DecodeError):
        plan = msgspec.json.decode(remote_file.with_name(PLAN_FILE).read_bytes(), type=_Plan)
    required = max([plan.required_revision, *(each for _, each in found.values())])
    return [name for name, (revision, _) in found.items() if 0 < revision < required]
