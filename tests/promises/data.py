"""The contents of a data folder as a broker finds them, and the folders of earlier releases."""

from __future__ import annotations

import tarfile
from hashlib import sha256
from pathlib import Path

from amqbroker.cli.client import ControlClient
from amqbroker.testing import Broker

HERE = Path(__file__).parent
PASSWORDS = {"guest": "guest", "ann": "ann's", "md5": "old", "sha256": "old", "sha512": "old"}
# What tells the entries of a list of definitions apart.
IDENTITY = (
    *("vhost", "user", "component", "name", "exchange"),
    *("source", "destination", "destination_type", "routing_key", "arguments"),
)
BODY_SHOWN_MAX = 50
# The deduplication ids that the queue `once` remembers, from release 0.3.0 on.
REMEMBERED_IDS = ("order-17", 5, 2**40, b"\x00\xff")


def ask(running: Broker, command: str, **arguments: object) -> dict[str, object]:
    """The result of a command, with the rows that came ahead of it."""
    rows: list[list[object]] = []
    with ControlClient(Path(running.config.data_dir), 10) as client:
        answer = client.ask(command, arguments, rows.extend)
    assert isinstance(answer.get("result"), dict), answer
    return {**answer["result"], "rows": rows}


def table(running: Broker, command: str, **arguments: object) -> list[dict[str, object]]:
    """The rows of a list by its columns."""
    answer = ask(running, command, **arguments)
    return [dict(zip(answer["columns"], row, strict=True)) for row in answer["rows"]]


def contents(running: Broker) -> dict[str, object]:
    """All that a broker has: definitions by their names, messages by their queues."""
    definitions: dict[str, dict[str, object]] = {}
    for section, item in ask(running, "export_definitions")["rows"]:
        if section:
            name = " ".join(str(item[key]) for key in IDENTITY if key in item)
            definitions.setdefault(section, {})[name] = item
    columns = ["name", "messages_delayed"]
    return {
        "definitions": definitions,
        "delayed": {
            row["name"]: row["messages_delayed"]
            for row in table(running, "list_exchanges", columns=columns)
            if row["messages_delayed"]
        },
        "messages": {
            row["name"]: [
                message | {"payload": shown(message["payload"])}
                for message in table(running, "peek", vhost="/", name=row["name"], count=1000)
            ]
            for row in table(running, "list_queues", columns=["name"])
        },
        "passwords": {
            name: bool(ask(running, "authenticate_user", name=name, password=password))
            for name, password in PASSWORDS.items()
        },
    }


def shown(body: object) -> object:
    """A long body by its hash."""
    text = str(body)
    return text if len(text) <= BODY_SHOWN_MAX else sha256(text.encode()).hexdigest()


def unpack(release: str, folder: Path) -> Path:
    """The data folder that a release left."""
    with tarfile.open(HERE / f"data-{release}.tar.xz") as packed:
        # Python 3.11 has no `filter` for `extractall` before 3.11.4, and Python 3.12 wants one.
        packed.extraction_filter = getattr(tarfile, "data_filter", None)
        packed.extractall(folder)
    return folder / "data"
