"""Helpers that build and import definitions documents."""

from amqbroker.management.definitions.importer import DefinitionsImport
from tests.support.node import MemoryNode


def check(node: MemoryNode, document: object, vhost: str = "") -> DefinitionsImport:
    """Validate a document without applying it."""
    work = DefinitionsImport(node.broker, document, vhost)
    for _ in work.check():
        pass
    return work


def done(node: MemoryNode, document: object, vhost: str = "") -> DefinitionsImport:
    """Import a document, asserting that it has no errors."""
    work = check(node, document, vhost)
    assert work.problems == []
    for _ in work.apply():
        pass
    node.run()
    return work


def binding(source: str, destination: str, kind: str = "queue") -> dict[str, object]:
    """Return a binding entry for the virtual host "/"."""
    return {
        "source": source,
        "vhost": "/",
        "destination": destination,
        "destination_type": kind,
        "routing_key": "",
        "arguments": {},
    }


def policy(name: str, pattern: str, definition: dict[str, object], **more: object) -> object:
    """Return a policy entry for the virtual host "/"."""
    return {"vhost": "/", "name": name, "pattern": pattern, "definition": definition, **more}


def losses(work: DefinitionsImport) -> list[str]:
    """Return the import's retention warnings without their common prefix."""
    start = "message retention will differ: "
    assert all(line.startswith(start) for line in work.losses)
    return [line.removeprefix(start) for line in work.losses]
