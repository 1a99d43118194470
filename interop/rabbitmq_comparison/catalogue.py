"""The scenario registry. A scenario is a function of a `Stage`, named `module.function`.

    @scenario
    def nack_without_requeue(s): ...            queues.nack_without_requeue

    @scenario(0, -1, "1")
    def ttl(s, value): ...                      queues.ttl(0), queues.ttl(-1), queues.ttl('1')

Prefer one parametrised scenario to several with the same setup.
"""

import importlib
import pkgutil
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from interop.rabbitmq_comparison.stage import Stage


@dataclass(frozen=True, slots=True)
class Scenario:
    """A registered scenario. `alone` means that it affects the whole broker and must run alone."""

    name: str
    play: Callable[[Stage], None]
    alone: bool = False


_scenarios: list[Scenario] = []


def scenario(*values: Any, alone: bool = False) -> Any:
    """Register a function, once or for each value. A tuple is unpacked into several arguments."""
    if len(values) == 1 and callable(values[0]):
        return scenario()(values[0])

    def add(function: Callable[..., None]) -> Callable[..., None]:
        name = f"{function.__module__.rpartition('.')[2]}.{function.__name__}"
        if not values:
            _scenarios.append(Scenario(name, function, alone))
        for value in values:
            arguments = value if isinstance(value, tuple) else (value,)
            _scenarios.append(
                Scenario(f"{name}({_shown(arguments)})", _with(function, arguments), alone)
            )
        return function

    return add


def _with(function: Callable[..., None], arguments: tuple[Any, ...]) -> Callable[[Stage], None]:
    return lambda stage: function(stage, *arguments)


def _shown(arguments: tuple[Any, ...]) -> str:
    return ", ".join(repr(argument) for argument in arguments).replace("|", "\\x7c")


def load() -> list[Scenario]:
    """Import the `scenarios` package and return all scenarios, in module order."""
    package = importlib.import_module("interop.rabbitmq_comparison.scenarios")
    for module in pkgutil.iter_modules(package.__path__):
        importlib.import_module(f"{package.__name__}.{module.name}")
    names = [each.name for each in _scenarios]
    for name in names:
        if names.count(name) > 1:
            raise ValueError(f"two scenarios are called {name}")
    return list(_scenarios)
