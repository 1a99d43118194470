"""Fuzz the HTTP API, and fail on a 500, a logged exception or a response outside its schema."""

import argparse
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.operator.run import logged_exceptions
from tests.operator.world import EVERYTHING, World
from tests.support.polling import WAIT_S

NAME = "thing"
CHECKS = "no_internal_error,response_schema_conformance"


def create_objects(world):
    """Create one object of each kind under the name that hooks.py puts into paths."""
    world.run("add_vhost", name=NAME)
    world.run("add_user", name=NAME, no_password=True)
    world.run("set_global_parameter", name=NAME, value=1)
    for user in NAME, "guest":
        world.run("set_permissions", vhost=NAME, name=user, **EVERYTHING)
    named = {"vhost": NAME, "name": NAME}
    world.run("declare_queue", **named)
    world.run("declare_exchange", **named, type="topic")
    world.run("set_policy", **named, pattern="^none$", definition={"max-length": 1})
    ends = {"source": NAME, "destination": NAME, "destination_kind": "queue"}
    world.run("bind", vhost=NAME, **ends, routing_key="#")
    for _ in range(200):
        world.run("publish", vhost=NAME, exchange=NAME, routing_key="key", body_base64="/w==")


def main():
    parser = argparse.ArgumentParser(prog="python -m interop.api_fuzzing", description=__doc__)
    parser.add_argument("schemathesis", type=Path, help="the program")
    parser.add_argument("--examples", default="50", help="for each operation")
    parser.add_argument("--seed", default="1")
    options = parser.parse_args()
    codes = []
    with (
        logged_exceptions() as exceptions,
        closing(World(is_cluster=False)) as world,
        TemporaryDirectory() as folder,
    ):
        create_objects(world)
        # Deletions come last, so that the other requests find the objects.
        for selection in "--exclude-method", "--include-method":
            command = [
                *(options.schemathesis.absolute(), "run", selection, "DELETE"),
                f"http://127.0.0.1:{world.http_port}/api/openapi.json",
                *("--auth", "guest:guest", "--checks", CHECKS, "--phases", "coverage,fuzzing"),
                *("--max-examples", options.examples, "--seed", options.seed),
                *("--suppress-health-check", "all", "--warnings", "off", "--max-redirects", "0"),
                *("--request-timeout", str(WAIT_S)),
            ]
            hooks = {"SCHEMATHESIS_HOOKS": str(Path(__file__).with_name("hooks.py"))}
            codes.append(subprocess.call(command, cwd=folder, env=os.environ | hooks))
        # A name that was accepted but cannot be stored would show now.
        before = world.snapshot().definitions
        world.restart()
        vanished = [
            key
            for key in before.keys() - world.snapshot().definitions.keys()
            if key[1] != "binding" and not before[key].startswith("(False")
        ]
    for line in *exceptions, *(f"vanished at a restart: {key!r}" for key in vanished):
        print(line)
    return any(codes) or bool(exceptions or vanished)


sys.exit(main())
