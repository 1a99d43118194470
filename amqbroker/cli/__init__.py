"""The command line: `amqbroker` and its commands.

`serve` (the default) and `check-config` are in serve.py, `journal` (journal.py) reads the data
folder of a node that is stopped. `ctl` (cli/ctl/group.py) and its commands talk to one that runs;
`status` and `backup` are there without `ctl` as well, and `rabbitmqctl` (rabbitmq/) is for scripts
that call RabbitMQ's tools.

Exit codes: 0 when all went well, 1 when it did not, 2 for a wrong option or configuration; those of
the commands that talk to a broker are in client.py. What
went wrong is a line on standard error, never a traceback. Imports of the broker itself happen in
the commands, so that `--help` is instant; those of the commands when somebody wants them, so that
the broker is up sooner.
"""

from __future__ import annotations

from amqbroker.cli.serve import main as main

main.add_later("journal", "amqbroker.cli.journal", "journal_commands")
main.add_later("ctl", "amqbroker.cli.ctl.group", "ctl")
main.add_later("rabbitmqctl", "amqbroker.cli.rabbitmq.tool", "rabbitmqctl")
main.add_later("status", "amqbroker.cli.control", "status")
main.add_later("backup", "amqbroker.cli.control", "backup")
