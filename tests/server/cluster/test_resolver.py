"""Lookups delay only the first use of a name."""

import asyncio
from queue import SimpleQueue

import pytest

from amqbroker.server.cluster.resolver import Resolver

pytestmark = pytest.mark.io


def test_the_last_address_is_used_until_a_lookup_finds_another():
    answers = SimpleQueue()

    async def test():
        resolver = Resolver(lambda _: answers.get())
        assert await resolver.resolve(["a.test"], 0) == []
        assert await resolver.resolve(["a.test", "::1"], 100) == [("::1", "::1")]
        answers.put(["127.0.0.2"])
        assert await resolver.resolve(["a.test"], 100) == [("a.test", "127.0.0.2")]
        answers.put(["127.0.0.3"])
        while (found := await resolver.resolve(["a.test"], 0)) != [("a.test", "127.0.0.3")]:
            assert found == [("a.test", "127.0.0.2")]
            await asyncio.sleep(0.01)

    asyncio.run(test())
