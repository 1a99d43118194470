"""Documents for the tests of imports, and how they are imported."""

from __future__ import annotations

from amqbroker.management.definitions.importer import DefinitionsImport
from tests.core.house import House, core


def check(house: House, document: object, vhost: str = "") -> DefinitionsImport:
    """A document that was looked at."""
    work = DefinitionsImport(core(house.node), document, vhost)
    for _ in work.check():
        pass
    return work


def done(house: House, document: object, vhost: str = "") -> DefinitionsImport:
    """A document without mistakes that was imported."""
    work = check(house, document, vhost)
    assert work.problems == []
    for _ in work.apply():
        pass
    house.run()
    return work


def binding(source: str, destination: str, kind: str = "queue") -> dict[str, object]:
    """A binding of the virtual host "/"."""
    return {
        "source": source,
        "vhost": "/",
        "destination": destination,
        "destination_type": kind,
        "routing_key": "",
        "arguments": {},
    }


def policy(name: str, pattern: str, definition: dict[str, object], **more: object) -> object:
    """A policy of the virtual host "/"."""
    return {"vhost": "/", "name": name, "pattern": pattern, "definition": definition, **more}


def losses(work: DefinitionsImport) -> list[str]:
    """What is lost, without what all these lines begin with."""
    start = "other messages are kept or refused: "
    assert all(line.startswith(start) for line in work.losses)
    return [line.removeprefix(start) for line in work.losses]
