"""Runs scenarios on both brokers and reports differences in what their clients observed."""

import difflib
import os
import time
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Final

from interop.rabbitmq_comparison.brokers import Broker
from interop.rabbitmq_comparison.catalogue import Scenario
from interop.rabbitmq_comparison.peer import NothingCameError
from interop.rabbitmq_comparison.stage import Stage

#: Scenarios that run at the same time on each broker; most of them wait for something.
_JOBS: Final = 4
_LINE_CHARS: Final = 400
#: A scenario that fails its first attempt must agree in the majority of this many.
_ATTEMPTS: Final = 5
_MAJORITY: Final = _ATTEMPTS // 2 + 1
#: A scenario's last words when what it waits for did not come.
STOPPED: Final = "stopped"


@dataclass(frozen=True, slots=True)
class Seen:
    """What the clients of one scenario saw on one broker."""

    lines: list[str]
    seconds: float

    @property
    def stopped(self) -> bool:
        """Whether something that the scenario waits for did not come."""
        return any(line.startswith(f"{STOPPED}: ") for line in self.lines)


@dataclass(frozen=True, slots=True)
class Comparison:
    """One scenario on both brokers."""

    scenario: Scenario
    theirs: Seen
    ours: Seen
    #: Every attempt in order, if the scenario was retried.
    attempts: tuple[Comparison, ...] = ()

    @property
    def differs(self) -> bool:
        """Whether the clients saw different things."""
        return self.theirs.lines != self.ours.lines

    @property
    def agrees(self) -> bool:
        """Whether the scenario ran to its end, with the same result on both brokers."""
        return not self.differs and not self.theirs.stopped

    def retry_summary(self) -> str:
        """Describe the attempts and their first difference in one line, or return "" if the
        scenario was not retried or always agreed."""
        failed = [each for each in self.attempts if not each.agrees]
        if not failed:
            return ""
        first, count = failed[0], len(self.attempts)
        lines = [line.strip() for line in first.text().splitlines()]
        changes = [next((line for line in lines if line.startswith(sign)), "") for sign in "-+"]
        difference = " ".join(changes).strip() or "stopped on both brokers"
        agreed = f"agreed in {count - len(failed)} of {count} attempts"
        return f"{self.scenario.name} {agreed}: {difference}"

    def text(self) -> str:
        """The lines that differ, theirs with a minus and ours with a plus."""
        lines = difflib.unified_diff(self.theirs.lines, self.ours.lines, lineterm="", n=1)
        shown = (line[:_LINE_CHARS] for line in list(lines)[2:] if not line.startswith("@@"))
        return "\n".join(f"    {line}" for line in shown)


def run(
    theirs: Broker,
    ours: Broker,
    scenarios: Sequence[Scenario],
    is_expected: Callable[[str], bool] = lambda name: False,
) -> list[Comparison]:
    """Play each scenario on both brokers at once, and retry those with an unexpected result alone.

    `is_expected` says whether the scenario with a given name has an accepted difference.
    """

    def attempts(first: Comparison) -> Iterator[Comparison]:
        yield first
        for number in range(1, _ATTEMPTS):
            seen = [_play(broker, first.scenario, f"again{number}") for broker in (theirs, ours)]
            yield Comparison(first.scenario, *seen)

    firsts = map(Comparison, scenarios, *_on_both(theirs, ours, scenarios), strict=False)
    return [decide(attempts(each), is_expected(each.scenario.name)) for each in firsts]


def decide(attempts: Iterator[Comparison], expects_difference: bool) -> Comparison:
    """Take as many attempts of a scenario as needed, and return the one that counts.

    A busy machine can delay a reply past a scenario's timer, so a failed first attempt is outvoted
    by a majority of agreeing ones. An accepted difference may depend on timing, and needs to occur
    only once.
    """
    first = next(attempts)
    if first.differs if expects_difference else first.agrees:
        return first
    made = [first]
    for attempt in attempts:
        made.append(attempt)
        votes = sum(each.agrees == attempt.agrees for each in made)
        if attempt.differs if expects_difference else votes == _MAJORITY:
            break
    return replace(made[-1], attempts=tuple(made))


def _on_both(theirs: Broker, ours: Broker, scenarios: Sequence[Scenario]) -> Iterable[list[Seen]]:
    with ThreadPoolExecutor(2) as pool:
        return list(pool.map(lambda broker: _run_on(broker, scenarios), (theirs, ours)))


def _run_on(broker: Broker, scenarios: Sequence[Scenario]) -> list[Seen]:
    together = [each for each in scenarios if not each.alone]
    alone = [each for each in scenarios if each.alone]
    with ThreadPoolExecutor(_JOBS) as pool:
        seen = dict(zip(together, pool.map(lambda s: _play(broker, s), together), strict=True))
    seen |= {each: _play(broker, each) for each in alone}
    return [seen[each] for each in scenarios]


def _play(broker: Broker, scenario: Scenario, attempt: str = "") -> Seen:
    name = "".join(c if c.isalnum() else "-" for c in scenario.name)
    prefix = f"beside{os.getpid()}{attempt}.{name[:60]}-{zlib.crc32(scenario.name.encode()):x}."
    stage = Stage(broker, prefix)
    started = time.monotonic()
    try:
        scenario.play(stage)
    except NothingCameError as error:
        stage.record.add(STOPPED, f"no {error}")
    except Exception as error:  # an answer that it cannot go on with is an observation as well
        stage.record.add(STOPPED, f"by {type(error).__name__}: {error}")
    finally:
        seconds = time.monotonic() - started
        lines = stage.record.lines()
        stage.tidy()
    return Seen(lines, seconds)
