"""The `amqbroker` command line.

group.py lists the commands. `serve` (the default) and `check-config` are in serve.py. `journal`
(journal.py) reads the data directory of a stopped node. `ctl` (ctl/) manages a running broker; its
`status` and `backup` are also top-level commands. `rabbitmqctl` (rabbitmq/) imitates RabbitMQ's
tools for existing scripts. `keys` (keys.py) manages the file of encryption keys, and `restore`
(restore.py) gives a machine a backup. `translate-config`, `cluster` and `zookeeper` are in
deployment/. bench.py measures a broker, and image.py runs the commands of the container images. The
code that these commands share is in console/.

Exit codes are 0 for success, 1 for failure and 2 for an invalid option or configuration. Commands
that connect to a broker use the codes in console/client.py. Errors are printed on standard error,
never as tracebacks.

Imports are lazy in both directions: commands import the broker only when they run, which keeps
`--help` fast, and subcommands are imported on demand, which keeps broker startup fast.
"""

from amqbroker.cli.group import main as main
