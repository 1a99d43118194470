"""Model-based tests: random operations run against a real node and a naive reference model.

    rules.py      queue options: how they are generated, and which ones take effect
    queue.py      model of a queue: one list of messages, each with its state
    buckets.py    model of rate limits
    channel.py    model of channels, consumers and transactions
    broker.py     model of the broker: the consequences of a step, until the broker is idle
    orders.py     the search for an order of events that explains a step
    node.py       the real node in memory, with its commands, HTTP API and metrics
    view.py       the observable state of the node after a step
    driver.py     sends methods and commands to the node, and keeps the trace
    run.py        one run: the node and the model, compared after each step
    clients.py    client steps
    operators.py  operator steps, and the passing of time
    stream.py     model of a stream, its consumers and their names
    stream_run.py one run with a stream, and its steps
    dead_letters.py     model of dead-letter chains, cycles, fanouts and missing targets
    dead_letter_run.py  one run with such routes, and its steps
    cluster/      the same model and steps on three nodes
    machine.py    generates the steps from a seed, and shrinks a failing run

The model implements the documented behaviour and shares no code with the broker. Where the
documentation allows several outcomes, such as which consumer receives a message, the model checks
that the node's outcome is one of them and adopts it.
"""
