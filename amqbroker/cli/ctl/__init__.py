"""The `amqbroker ctl` group (group.py) and its commands, one module for each subject."""
