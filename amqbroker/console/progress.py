"""Shows the progress of a long command on standard error, if that is a terminal."""

import itertools
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from typing import Any, Final, final

import click

from amqbroker.console.client import BrokerError, display_during
from amqbroker.console.output import is_quiet, progress_stream

POLL_INTERVAL_S: Final = 0.25
DRAW_INTERVAL_S: Final = 0.1


def shows_progress() -> bool:
    is_wanted = click.get_current_context(silent=True) is None or not is_quiet()
    return is_wanted and sys.stderr is not None and sys.stderr.isatty()


@final
class Progress:
    """A bar that appears at its first update. A total of 0 is unknown."""

    def __init__(
        self,
        label: str,
        total: int = 0,
        *,
        unit: Callable[[int], str] = "{:,}".format,
        hidden: bool = False,
    ) -> None:
        self.total = total
        self.done = 0
        self._label = label
        self._unit = unit
        self._is_shown = shows_progress() and not hidden
        self._bar: Any = None
        self._next_draw_at = 0.0

    def counting(self, stream: Any) -> Any:
        """Return a proxy that advances the bar by the bytes that `read` and `write` transfer."""
        return _Counted(stream, self)

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_error: object) -> None:
        if self._bar is not None:
            self._draw()
            self._bar.render_finish()

    def advance(self, amount: int) -> None:
        self.done += amount
        if not self._is_shown:
            return
        if self._bar is None:
            self._bar = click.progressbar(
                None if self.total else itertools.count(),
                length=self.total or None,
                label=self._label,
                item_show_func=lambda _: self._unit(self.done),
                file=progress_stream(),
            )
        if time.monotonic() >= self._next_draw_at:
            self._draw()

    def _draw(self) -> None:
        self._next_draw_at = time.monotonic() + DRAW_INTERVAL_S
        if self.total:
            self._bar.length = max(self.total, self.done)
        # After a Ctrl-C within `update`, the next one would count its step again.
        self._bar.make_step(self.done - self._bar.pos)
        self._bar.render_progress()


@final
class _Counted:
    def __init__(self, target: Any, bar: Progress) -> None:
        self._target = target
        self._bar = bar

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, name)

    def read(self, *arguments: object) -> bytes:
        data: bytes = self._target.read(*arguments)
        self._bar.advance(len(data))
        return data

    def write(self, data: bytes) -> object:
        self._bar.advance(len(data))
        return self._target.write(data)


def in_background[T](action: Callable[[], T]) -> Future[T]:
    """Run a part of the current command in a thread, which does not delay the process's exit."""
    context, future = click.get_current_context(), Future[T]()

    def run() -> None:
        try:
            with context.scope(cleanup=False):
                future.set_result(action())
        except BaseException as error:  # The thread that waits for the result handles it.
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


@contextmanager
def polling[T](
    ask: Callable[[], T], interval_s: float, use: Callable[[T], None] = lambda _: None
) -> Iterator[None]:
    """Repeat a request while the block runs, and pass each response to `use`. Ignore failures."""
    ended, lock = threading.Event(), threading.Lock()

    def poll() -> None:
        while not ended.wait(interval_s):
            with suppress(BrokerError):
                response = ask()
                with lock:
                    if not ended.is_set():
                        use(response)

    in_background(poll)
    try:
        yield
    finally:
        with lock:
            ended.set()


def show_during(command: str, bar: Progress, ask: Callable[[], tuple[int, int] | None]) -> None:
    """Show a bar while the broker runs a command. `ask` returns the finished part and the total."""
    if shows_progress():
        display_during(command, _following(bar, ask))


def show_time_during(command: str, label: str) -> None:
    """Show the seconds that a command takes, if the broker cannot tell its progress."""
    ticks = itertools.count(1)

    def ask() -> tuple[int, int] | None:
        seconds = int(next(ticks) * POLL_INTERVAL_S)
        return (seconds, 0) if seconds else None

    show_during(command, Progress(label, unit="{} s".format), ask)


@contextmanager
def _following(bar: Progress, ask: Callable[[], tuple[int, int] | None]) -> Iterator[None]:
    def show(figures: tuple[int, int] | None) -> None:
        if figures is not None:
            done, bar.total = figures
            bar.advance(done - bar.done)

    with bar:
        with polling(ask, POLL_INTERVAL_S, show):
            yield
        if bar.total:
            bar.advance(max(bar.total - bar.done, 0))
