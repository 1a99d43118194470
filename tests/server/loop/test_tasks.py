"""Starting tasks from functions that, like compiled ones, return no native coroutine."""

from collections.abc import Generator

import anyio
import anyio.lowlevel

from amqbroker.server.loop.tasks import start


class Compiled:
    """An awaitable like the one that a mypyc-compiled `async def` returns."""

    def __init__(self, done: list[str], name: str) -> None:
        self._done = done
        self._name = name

    def __await__(self) -> Generator[object]:
        yield from anyio.lowlevel.checkpoint().__await__()
        self._done.append(self._name)


def test_a_compiled_async_function_can_be_started_as_a_task() -> None:
    done: list[str] = []

    async def run() -> None:
        async with anyio.create_task_group() as tasks:
            start(tasks, Compiled, done, "first")
            start(tasks, Compiled, done, "second")

    anyio.run(run)
    assert done == ["first", "second"]
