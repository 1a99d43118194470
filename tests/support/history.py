"""Drives the history of brokers that run in threads, without waiting for real minutes."""

from amqbroker.commands.registry import Rows
from amqbroker.sessions.monitoring.sampling import SamplingPass
from amqbroker.testing import Broker

MANAGEMENT = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}


def threads_of(running):
    """Return the threads of a broker, or of the running nodes of a cluster."""
    return (
        [running._require_thread()]
        if isinstance(running, Broker)
        else running._responsive_threads()
    )


def service_of(thread):
    return thread.environment.commands["list_events"].handler.__self__._history


def pass_minutes(running, count=1):
    """Let minutes pass, with a sample and a reading on each node at the end of each."""
    for _ in range(count):
        for thread in threads_of(running):
            thread.run(lambda thread=thread: _sample(thread))
        if isinstance(running, Broker):
            running.pass_time(60)
        else:
            # A cluster's clock does not follow the clocks of its machines.
            for store in (service_of(thread).store for thread in threads_of(running)):
                store.now_s = lambda earlier=store.now_s: earlier() + 60
        for thread in threads_of(running):
            thread.run(lambda thread=thread: _record(thread))


async def _sample(thread):
    sampling = SamplingPass(thread.runner.node.broker)
    while sampling.step():
        pass
    service_of(thread).note_sample()


async def _record(thread):
    await service_of(thread).record_charts()
    await write_history(thread)


async def write_history(thread):
    """Write and copy everything that waits."""
    service = service_of(thread)
    await service._write_events()
    await service._copies.send()


def flush(running):
    for thread in threads_of(running):
        thread.run(lambda thread=thread: write_history(thread))


def ask(running, command, **arguments):
    """Run a listing command on the first running node, and return its rows as dicts."""
    thread = threads_of(running)[0]

    async def run():
        rows = await thread.environment.commands.run(command, arguments)
        assert isinstance(rows, Rows)
        return [dict(zip(rows.columns, row, strict=True)) for row in rows.rows]

    return thread.run(run)


def events(running, count=1000, **where):
    return ask(running, "list_events", where=where, count=count)


def actions(running, **where):
    """Return the actions of the matching events, oldest first."""
    return [event["action"] for event in reversed(events(running, **where))]


def levels(running, name="", field="messages_ready", age_s=3600, **arguments):
    """Return the values of a chart, oldest first, with repetitions and the final gap removed."""
    vhosts = ["/"] if name else None
    points = ask(running, "list_history", vhosts=vhosts, name=name, age_s=age_s, **arguments)
    values = [point[field] for point in points]
    while values and values[-1] is None:
        values.pop()
    return [value for index, value in enumerate(values) if index == 0 or value != values[index - 1]]
