"""The command line can read column declarations without importing the broker."""

import subprocess
import sys


def test_the_queue_column_declarations_do_not_import_the_broker() -> None:
    code = (
        "import sys, amqbroker.management.listings.queue_columns\n"
        "assert not {'amqbroker.core.broker', 'amqbroker.queues.queue', 'pamqp'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)
