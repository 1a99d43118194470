"""Measure the CPU time of plans, applied topologies, moves and migrations, at two sizes.

    make bench ARGS="operator_commands"
    make bench ARGS="operator_commands --sizes 100,1000"

A topology has `size` durable queues, each with a binding, and an exchange for every ten queues. The
commands for messages handle 20 times as many messages. Each cell is the CPU time of the broker and
of any `ctl` process in µs per queue or message, without the start of `ctl`. A migration's source is
a second broker, whose CPU time does not count.
"""

import json
import os
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from _broker import Installed, machine_line, parser_of, table
from request_costs import GROUP_SIZE, QUEUE_ARGUMENTS, Node

MESSAGES_PER_QUEUE = 20
POLICY = {"pattern": "^q", "definition": {"max-length": 10}}


def topology(size: int) -> dict[str, Any]:
    sources = [f"x{number // GROUP_SIZE}" for number in range(size)]
    return {
        "exchanges": [{"name": name, "type": "topic"} for name in dict.fromkeys(sources)],
        "queues": [{"name": f"q{n}", "arguments": dict(QUEUE_ARGUMENTS)} for n in range(size)],
        "bindings": [
            {"source": x, "destination": f"q{n}", "destination_type": "queue", "routing_key": "k"}
            for n, x in enumerate(sources)
        ],
    }


def measure(installed: Installed, size: int) -> dict[str, float]:
    """Return the CPU time of each command, in µs per queue or message."""
    found = {}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        node, target = (Node(stack, installed, size, 0) for _ in range(2))
        start_s = node.cpu_time(partial(node.broker.control, "ping"), 3)

        def record(name: str, work: Callable[[], object], count: int, on: Node = node) -> None:
            used_s = on.cpu_time(work) - (start_s if name.startswith("ctl") else 0)
            found[name] = used_s / count * 1e6

        def ctl(name: str, *words: object, count: int = size, on: Node = node) -> None:
            record(f"ctl {name}", partial(on.broker.control, *map(str, words)), count, on)

        def http(name: str, path: str, document: object) -> None:
            record(f"HTTP {name}", partial(node.request, f"/api/{path}", document), size)

        wanted, apply = topology(size), ("apply_definitions", "-p", "/")
        (folder / "all.json").write_text(json.dumps(wanted))
        (folder / "all.yaml").write_text(yaml.safe_dump(wanted))
        (folder / "none.json").write_text(json.dumps({"queues": []}))
        http("apply, dry run", "apply/%2F", {"definitions": wanted, "dry_run": True})
        ctl("apply_definitions, new", *apply, folder / "all.json")
        ctl("apply_definitions, unchanged", *apply, folder / "all.json")
        ctl("apply_definitions, unchanged YAML", *apply, folder / "all.yaml")
        http("apply, unchanged", "apply/%2F", {"definitions": wanted})
        ctl("set_policy --dry-run", "set_policy", "p", "^q", '{"max-length": 10}', "--dry-run")
        request = {"method": "PUT", "path": "policies/%2F/p", "body": POLICY}
        http("plan of a policy", "plan", {"requests": [request]})
        url = f"http://guest@127.0.0.1:{node.ports.of('/api/')}"
        migrate = ("migrate", url, "--clients-stopped", "--settle", "0")
        ctl("migrate --dry-run", *migrate, "--dry-run", on=target)
        ctl("migrate, empty queues", *migrate, on=target)
        ctl("apply_definitions --prune", *apply, folder / "none.json", "--prune", "^[qx]")

        count, saved = size * MESSAGES_PER_QUEUE, folder / "messages.jsonl"
        first, second = node.filled_queue(count), node.filled_queue(0)
        ctl("export_messages", "export_messages", first, saved, count=count)
        ctl("move_messages", "move_messages", first, second, count=count)
        ctl("migrate, one full queue", *migrate, count=count, on=target)
        ctl("import_messages", "import_messages", first, saved, count=count)
        assert target.client.queue_depth(second) == node.client.queue_depth(first) == count
    return found


def main() -> int:
    """Print a table, or JSON."""
    parser = parser_of(__doc__)
    parser.add_argument("--sizes", default="1000,10000", help="queues (%(default)s)")
    options = parser.parse_args()
    os.environ["RABBITMQ_PASSWORD"] = "guest"
    installed = Installed(options.python)
    found = {size: measure(installed, int(size)) for size in options.sizes.split(",")}
    if options.json:
        print(json.dumps({"us": found}))
        return 0
    names = next(iter(found.values()))
    rows = [[name, *(f"{each[name]:,.1f}" for each in found.values())] for name in names]
    print(f"µs, for {installed} on {machine_line()}\n\n{table(['command', *found], rows)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
