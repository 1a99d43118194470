"""`amqbroker rabbitmqctl`: a stand-in for RabbitMQ's command-line tools, for existing scripts.

Options, output and exit codes match RabbitMQ's, so a wrapper named rabbitmqctl,
rabbitmq-diagnostics, rabbitmq-plugins, rabbitmq-queues or rabbitmq-upgrade needs one line: `exec
amqbroker rabbitmqctl "$@"`. Other command names fall through to `amqbroker ctl`. The broker returns
plain values, which this package formats.

    tool.py         the command group: dispatch and exit codes
    command.py      the base class and common options
    output.py       output formats
    changes.py      commands that change definitions, queues and connections
    lists.py        list commands
    nodes.py        status, startup, shutdown and maintenance
    application.py  alarm thresholds, stop_app and start_app
    checks.py       health checks
    plugins.py      rabbitmq-plugins
    evaluation.py   the expressions that `eval` supports

Source: RabbitMQ's `rabbitmq_cli`, and the output of version 3.13.
"""
