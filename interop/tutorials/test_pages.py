"""The README and the tutorials work in order on one broker, and their programs survive failures."""

import os
import re
import shutil
import signal
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pika
import pytest

from amqbroker import testing
from interop.tutorials.reader import ADDRESS, TRIAL, WAIT_S, Command, follow
from tests.support.documents import ROOT, blocks
from tests.support.polling import wait_until

JOB_COUNT = 600
pytestmark = pytest.mark.timeout(300)
SHOWN_CLIENTS = "/tmp/amqbroker-k3v9x2ab/trial/clients"
each_library = pytest.mark.parametrize("library", ["pika", "aio_pika"])


def page_of(library):
    return ROOT / "docs" / f"{library.upper()}.md"


def clients_of(trial):
    return Path(re.findall(r"Python modules in (\S+)", trial.output())[0])


@pytest.fixture(scope="module")
def trial():
    with TemporaryDirectory() as directory, ExitStack() as stack:
        command = Command(stack, TRIAL, Path(directory))
        command.expect("Ctrl-C stops")
        yield command


def test_the_pages_work_in_order(trial, tmp_path):
    with testing.broker() as broker:
        names = {ADDRESS: f"127.0.0.1:{broker.port}"}
        names |= dict.fromkeys(("$CLIENTS", SHOWN_CLIENTS), str(clients_of(trial)))
        for page in (ROOT / "README.md", page_of("pika"), page_of("aio_pika")):
            (tmp_path / page.stem).mkdir()
            follow(page, tmp_path / page.stem, names, trial)


@each_library
def test_the_examples_are_the_final_programs(library):
    final = {block.split()[1]: block for block in blocks(page_of(library), "python")}
    del final["first.py"], final["fanout.py"]
    files = (ROOT / "examples" / f"{library}_app").glob("*.py")
    assert {file.name: file.read_text() for file in files} == final


def app_for(broker, library, directory):
    app = shutil.copytree(ROOT / "examples" / f"{library}_app", directory / "app")
    settings = app / f"{library}_settings.py"
    address = f"127.0.0.1:{broker.port}/?heartbeat=2&"
    text = re.sub(rf"{ADDRESS}/\??", address, settings.read_text())
    settings.write_text(text.replace('&"', '"'))
    return app


@each_library
def test_a_long_job_outlasts_the_heartbeat_timeout_and_a_stop_request(library, tmp_path):
    with testing.broker() as broker, ExitStack() as stack:
        app = app_for(broker, library, tmp_path)
        Command(stack, "python send.py long........ next", app).finish()
        worker = Command(stack, "python worker.py", app)
        wait_until(lambda: broker.messages("jobs", state="unacknowledged"), "the job runs", WAIT_S)
        worker.process.terminate()
        worker.finish()
        assert worker.output().splitlines() == ["finished long........", "stopped"]
        broker.pass_time(1)
        assert [message.body for message in broker.messages("jobs")] == [b"next"]


@each_library
def test_a_job_that_always_fails_blocks_no_other_and_is_kept(library, tmp_path):
    with testing.broker() as broker, ExitStack() as stack:
        app = app_for(broker, library, tmp_path)
        worker = Command(stack, "python worker.py", app)
        wait_until(lambda: "jobs" in broker.queues(), "the queue is declared", WAIT_S)
        with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
            channel = connection.channel()
            for body in (b"\xff", b"good"):
                channel.basic_publish("", "jobs", body)
        worker.expect("finished good")
        # A dead letter leaves its queue only when the target has stored it.
        wait_until(lambda: broker.queues()["jobs"] == 0, "the job is dead-lettered", WAIT_S)
        assert broker.queues() == {"jobs": 0, "jobs.failed": 1}
        assert worker.process.poll() is None


@each_library
def test_a_sender_waits_for_the_broker_and_declares_a_deleted_queue_again(library, tmp_path):
    with testing.broker() as broker, ExitStack() as stack:
        app = app_for(broker, library, tmp_path)
        broker.kill()
        sender = Command(stack, f"python send.py {' '.join(map(str, range(JOB_COUNT)))}", app)
        sender.expect("Connect")
        broker.restart()
        sender.expect("confirmed")
        sender.process.send_signal(signal.SIGSTOP)
        with pika.BlockingConnection(pika.URLParameters(broker.url)) as connection:
            connection.channel().queue_delete("jobs")
        sender.process.send_signal(signal.SIGCONT)
        sender.finish()
        assert broker.messages("jobs")[-1].body == b"%d" % (JOB_COUNT - 1)


@each_library
def test_no_job_is_lost_when_the_clients_node_is_killed(library, trial, tmp_path):
    app = shutil.copytree(clients_of(trial), tmp_path / library)
    for name in ("jobs.py", "send.py", "worker.py"):
        shutil.copy(ROOT / "examples" / f"{library}_app" / name, app)
    jobs = [f"{library}-{number}" for number in range(JOB_COUNT)]
    with ExitStack() as stack:
        worker = Command(stack, "python worker.py", app)
        sender = Command(stack, f"python send.py {' '.join(jobs)}", app)
        sender.expect("confirmed")
        # Keep it from finishing before the kill.
        sender.process.send_signal(signal.SIGSTOP)
        worker.expect("finished")
        ctl = f"amqbroker ctl --remote {clients_of(trial).parent}"
        listing = Command(stack, f"{ctl} -q -s list_connections node", app)
        listing.finish()
        (node,) = set(listing.output().split())
        os.kill(int(re.findall(rf"node {node}, pid (\d+)", trial.output())[-1]), signal.SIGKILL)
        sender.process.send_signal(signal.SIGCONT)
        sender.finish()

        def finished():
            return set(re.findall(r"finished (.*)", worker.output()))

        wait_until(lambda: finished() >= set(jobs), "all jobs are finished", WAIT_S)
        worker.process.terminate()
        worker.finish()
        trial.expect(f"Restarted the broker of node {node}")

        def is_ready():
            return Command(stack, f"{ctl} -n {node} check_ready", app).process.wait() == 0

        wait_until(is_ready, "the node is back", WAIT_S)
