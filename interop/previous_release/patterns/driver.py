"""Starts the patterns on one node, and sends them traffic through another."""

import fcntl
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pika

from interop.previous_release.patterns.with_pika import PATTERNS
from tests.promises.releases import ROOT
from tests.support.program import Program

HERE = Path(__file__).parent
LIBRARIES = ROOT / "build" / "pattern-libraries"
# The last major version that does not recover from basic.cancel.
AIO_PIKA_9 = "aio-pika>=9.5,<10"


def install_libraries():
    LIBRARIES.mkdir(parents=True, exist_ok=True)
    with (LIBRARIES / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (LIBRARIES / "aio_pika").exists():
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts"]
            subprocess.run([*pip, "--target", LIBRARIES, AIO_PIKA_9], check=True)
        if shutil.which("npm") and not (LIBRARIES / "node_modules" / "amqplib").exists():
            for each in (ROOT / "interop" / "clients" / "amqplib").glob("package*.json"):
                shutil.copy(each, LIBRARIES)
            npm = ["npm", "ci", "--silent", "--no-audit", "--no-fund"]
            subprocess.run(npm, cwd=LIBRARIES, check=True)


def _libraries():
    """Yield each library's name, command, environment and patterns."""
    yield "pika", [sys.executable, HERE / "with_pika.py"], {}, list(PATTERNS)
    command, patterns = [sys.executable, HERE / "with_aio_pika.py"], ["subscriber", "auto_delete"]
    yield "aio-pika", command, {}, patterns
    yield "aio-pika-9", command, {"PYTHONPATH": str(LIBRARIES)}, patterns
    if shutil.which("npm"):
        modules = {"NODE_PATH": str(LIBRARIES / "node_modules")}
        yield "amqplib", ["node", HERE / "with_amqplib.js"], modules, ["subscriber", "rpc"]
    else:
        print("the patterns for amqplib are skipped, because npm is not installed")


class Driver:
    """`channel` has confirms and is on a healthy node. The patterns try `uris` in turn."""

    def __init__(self, channel, uris, resources, directory):
        install_libraries()
        self._channel, self._patterns = channel, {}
        self.published, self.nacked = 0, 0
        channel.exchange_declare("events", "fanout", durable=True)
        for queue in ("calls", *[name for name in PATTERNS if name.endswith("elsewhere")]):
            channel.queue_declare(queue, durable=True)
        channel.basic_consume("calls", self._answer, auto_ack=True)
        for library, command, variables, patterns in _libraries():
            log, env = directory / f"patterns-{library}.log", os.environ | variables
            program = Program([*map(str, command), *uris], log_file=log, environment=env)
            resources.callback(program.kill)
            program.start()
            self._patterns |= {f"{library} {name}": (program, name) for name in patterns}

    def _answer(self, _channel, _method, request, body):
        self._publish("", request.reply_to, body)

    def _publish(self, exchange, key, body):
        try:
            self._channel.basic_publish(exchange, key, body)
        except pika.exceptions.NackError:
            self.nacked += 1

    def step(self):
        """Publish an event, and answer the calls that have arrived."""
        self._publish("events", "", str(self.published))
        self.published += 1
        self._channel.connection.process_data_events(0)

    def _output(self, pattern):
        program, name = self._patterns[pattern]
        return [line.split()[1] for line in program.lines if line.startswith(f"{name} ")]

    def _numbers(self, pattern):
        return {int(each) for each in self._output(pattern) if each.isdecimal()}

    def next_numbers(self):
        """Return a number for each pattern that has not been sent yet."""
        return {
            each: max(self._numbers(each), default=0) + 2 if "rpc" in each else self.published
            for each in self._patterns
        }

    def idle(self, numbers):
        """Return the patterns that have not got as far as these numbers."""
        return [each for each in numbers if max(self._numbers(each), default=-1) < numbers[each]]

    def fate(self, pattern):
        """Return how often a pattern has reconnected, and how many messages it has missed."""
        numbers = self._numbers(pattern)
        return self._output(pattern).count("connected") - 1, (
            max(numbers) - min(numbers) + 1 - len(numbers)
        )
