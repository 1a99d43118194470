"""A whole node against a naive model of it, in random runs that a seed replays.

    rules.py      the options of a queue: how they are drawn, and which of them apply
    queue.py      the model of a queue: one list of messages, each with its state
    channel.py    the model of channels, consumers and transactions
    broker.py     the model of the broker: what follows from a step until all is quiet
    node.py       the real node in memory, with its commands, HTTP API and metrics
    view.py       all that the node shows after a step
    run.py        one run: the two side by side, and their comparison after each step
    clients.py    the steps of clients
    operators.py  the steps of operators, and of time
    machine.py    draws the steps, and shortens a run that fails

The model follows the manual and shares no code with the broker. Where the manual leaves a choice,
such as which consumer gets a message, the model checks that the node's choice is allowed and
follows it.
"""
