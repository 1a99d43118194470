"""The implementation of `amqbroker ctl migrate`.

The command reads definitions and message counts from the HTTP API of the *source*, a RabbitMQ
broker. Messages do not pass through the command: it creates shovels in the *target*, the broker
that `ctl` manages. All state is in the two brokers, so running the command again resumes a
migration.
"""
