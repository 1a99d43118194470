"""Lookups delay only the first use of a name."""

import asyncio
from queue import SimpleQueue

import pytest

from amqbroker.server.cluster.resolver import Resolver

pytestmark = pytest.mark.long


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


def test_a_repeated_lookup_finds_a_changed_address_and_a_deleted_name(monkeypatch):
    monkeypatch.setattr("amqbroker.server.cluster.resolver.REFRESH_S", 0)
    answers = SimpleQueue()

    def look_up(_host):
        if found := answers.get():
            return found
        raise OSError("unknown name")

    async def test():
        resolver = Resolver(look_up)
        answers.put(["127.0.0.2"])
        for _ in range(2):
            assert await resolver.resolve_again("a.test", 0) == ["127.0.0.2"]
        answers.put(["127.0.0.3"])
        assert await resolver.resolve_again("a.test", 100) == ["127.0.0.3"]
        answers.put([])
        with pytest.raises(OSError, match="unknown name"):
            await resolver.resolve_again("a.test", 100)

    asyncio.run(test())
