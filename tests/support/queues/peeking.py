"""Reads the messages of an in-memory queue without consuming them."""

from contextlib import suppress

from amqbroker.errors import DiskError
from amqbroker.management.search.collectors import FirstMatches
from amqbroker.management.search.walk import AWAIT_WRITE, Search
from amqbroker.store.segments.backlog import SegmentSlice
from amqbroker.transfer.selection import Selection


def steps(node, search):
    """Run a search, and yield each of its requests before it is answered."""
    request = search.resume()
    while request is not None:
        yield request
        data = None
        if isinstance(request, SegmentSlice):
            with suppress(DiskError, KeyError):
                data = node._disk.read_at(request.name, request.offset, request.length)
        elif request == AWAIT_WRITE:
            node.run()
        request = search.resume(data)


class Look:
    """A search for the first `count` messages that match `where`."""

    def __init__(self, node, count=100, queue="q", where=None, **options):
        self.first = FirstMatches(count)
        selection = Selection({"state": ["ready", "blocked"]} if where is None else where)
        self.search = Search(node.broker, node.queue(queue), selection, self.first, **options)
        self.steps = steps(node, self.search)

    def finish(self):
        self.requests = list(self.steps)
        return self

    def messages(self):
        return self.first.matches


def look(node, count=100, queue="q", where=None, **options):
    """Run a search to completion."""
    return Look(node, count, queue, where, **options).finish()


def bodies(found):
    return [seen.message.body for seen in found.messages()]
