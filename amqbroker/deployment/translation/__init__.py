"""`amqbroker translate-config`, which converts RabbitMQ's configuration to amqbroker.yaml.

files.py collects the entries of all of RabbitMQ's files in a `Translation` (state.py). One module
for each subject then derives settings from them, and document.py formats the result.

The translation fails closed. An entry counts as handled only once a setting or a finding cites it,
and remainder.py reports every other entry as unsafe, unless it is known to be harmless.

Source: the configuration schemas and the defaults of RabbitMQ 3.13, 4.2 and 4.4.
"""
