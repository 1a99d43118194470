"""Runs an Airflow DAG with the Celery executor, while each node is restarted and then killed.

Every task must run once, and the DAG must succeed. The argument is an environment that has
apache-airflow and apache-airflow-providers-celery.
"""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from itertools import product
from pathlib import Path
from typing import Final

from interop.applications.__main__ import OUTPUT, POLICY, PROGRAMS, await_queues, records, running
from interop.cluster import three_nodes
from tests.support.polling import wait_until
from tests.support.ports import free_port

HOME: Final = OUTPUT / "airflow"
TASKS: Final = 80
WAIT_S: Final = 300.0


def settings(prefix: Path, broker_url: str) -> dict[str, str]:
    port = free_port()
    return {
        "PATH": f"{prefix}/bin:{os.environ['PATH']}",
        "TASKS": str(TASKS),
        "AIRFLOW_HOME": str(HOME),
        "AIRFLOW__API__HOST": "127.0.0.1",
        "AIRFLOW__API__PORT": str(port),
        "AIRFLOW__API__BASE_URL": f"http://127.0.0.1:{port}",
        "AIRFLOW__CORE__EXECUTOR": "CeleryExecutor",
        "AIRFLOW__CORE__LOAD_EXAMPLES": "False",
        "AIRFLOW__CELERY__BROKER_URL": broker_url,
        "AIRFLOW__CELERY__RESULT_BACKEND": f"db+sqlite:///{HOME}/results.db",
        "AIRFLOW__CELERY__WORKER_CONCURRENCY": "2",
        "AIRFLOW__CELERY__SYNC_PARALLELISM": "1",
    }


def final_state() -> tuple[str] | None:
    with closing(sqlite3.connect(HOME / "airflow.db")) as database:
        return database.execute("select state from dag_run where end_date is not null").fetchone()


def await_tasks() -> None:
    earlier = len(records("airflow", "done"))
    wait_until(lambda: len(records("airflow", "done")) > earlier + 2, "more tasks run", WAIT_S)


def main() -> None:
    shutil.rmtree(HOME, ignore_errors=True)
    (HOME / "dags").mkdir(parents=True)
    shutil.copy(PROGRAMS / "airflow_dag.py", HOME / "dags")
    with three_nodes() as nodes, ExitStack() as stack:
        nodes[0].control("set_policy", "ha", ".*", POLICY)
        urls = ";".join(node.uri for node in nodes)
        environment = os.environ | settings(Path(sys.argv[1]).absolute(), urls)
        for command in ("db migrate", "dags reserialize", "dags trigger numbers"):
            subprocess.run(["airflow", *command.split()], env=environment, check=True)

        def start(*words: str) -> None:
            log = HOME / f"{words[0]}.log"
            stack.enter_context(running(["airflow", *words], log, environment))

        start("api-server")
        start("celery", "worker", "--skip-serve-logs")
        await_queues(nodes[0], ["default"])
        start("scheduler", "--skip-serve-logs")
        await_tasks()
        for kill, node in product((False, True), nodes):
            print("killing" if kill else "restarting", node.address, flush=True)
            if not kill:
                node.control("drain")
            node.restart(kill=kill)
            await_queues(node, ["default"])
            await_tasks()
        (state,) = wait_until(final_state, "the DAG ends", WAIT_S, 1)
    done = sorted(number for number, _ in records("airflow", "done"))
    print(f"{state}: {len(set(done))} of {TASKS} tasks ran, {len(done) - len(set(done))} again")
    sys.exit(state != "success" or done != list(range(TASKS)))


if __name__ == "__main__":
    main()
