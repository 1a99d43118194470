"""The `amqbroker ctl` command group (group.py) and its commands, one module per topic."""
