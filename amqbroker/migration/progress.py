"""Shows the progress of a migration on standard error."""

import shutil
from collections import deque
from collections.abc import Iterable
from typing import Final, TextIO, final

from amqbroker.console.output import escape_controls, printable
from amqbroker.migration.messages.queue_progress import QueueProgress
from amqbroker.text.formats import format_duration

BAR_WIDTH: Final = 20
NAME_WIDTH: Final = 24
# The rate is averaged over this period.
RATE_PERIOD_S: Final = 5.0
# The time between two lines of output if standard error is not a terminal.
LOG_INTERVAL_S: Final = 10.0


@final
class ProgressDisplay:
    """A bar for each shovel and one for the total. Without a terminal, only the total is logged."""

    def __init__(self, output: TextIO, is_quiet: bool = False) -> None:
        self._output = output
        self._is_quiet = is_quiet
        self._is_terminal = output.isatty()
        self._drawn_lines = 0
        self._log_at = 0.0
        # Recent pairs of a time and the number of messages moved by then.
        self._samples: deque[tuple[float, int]] = deque()
        self._reported: set[str] = set()

    def warn(self, text: str) -> None:
        """Print a warning above the bars, unless it has been printed before."""
        if text not in self._reported:
            self._reported.add(text)
            self.clear()
            self._write(f"amqbroker: {_safe(text)}\n")

    def retract(self, text: str) -> bool:
        """Allow a warning to be printed again, and return whether it had been printed."""
        was_reported = text in self._reported
        self._reported.discard(text)
        return was_reported

    def show(self, queues: Iterable[QueueProgress], moved: int, remaining: int, now: float) -> None:
        """Update the display."""
        active = [queue for queue in queues if queue.has_shovel]
        for queue in active:
            if queue.error:
                self.warn(f"{queue.name}: {queue.error}")
            elif queue.end.error:
                self.warn(f"{queue.key}: cannot find the end of the stream: {queue.end.error}")
        total = _bar("total", moved, remaining) + self._speed(moved, remaining, now)
        if self._is_quiet:
            return
        if self._is_terminal:
            shown = [each for each in active if not (each.needs_standing_shovel and each.is_idle)]
            bars = [_bar(queue.key.name, queue.moved, queue.source.messages) for queue in shown]
            self._draw([*bars, total])
        elif now >= self._log_at:
            self._log_at = now + LOG_INTERVAL_S
            self._write(f"{total}\n")

    def clear(self) -> None:
        """Erase the bars."""
        if self._drawn_lines:
            self._write(f"\r\x1b[{self._drawn_lines}A\x1b[J")
            self._drawn_lines = 0

    def _draw(self, lines: list[str]) -> None:
        # Lines that wrapped or scrolled away could not be erased.
        width, height = shutil.get_terminal_size()
        lines = lines[-max(1, height - 1) :]
        self.clear()
        self._write("".join(f"{line[: width - 1]}\n" for line in lines))
        self._drawn_lines = len(lines)

    def _speed(self, moved: int, remaining: int, now: float) -> str:
        samples = self._samples
        samples.append((now, moved))
        while len(samples) > 2 and now - samples[1][0] >= RATE_PERIOD_S:
            samples.popleft()
        then, moved_then = samples[0]
        if moved == moved_then or now == then:
            return ""
        rate = (moved - moved_then) / (now - then)
        return f"  {rate:,.0f}/s, {format_duration(round(remaining / rate))} left"

    def _write(self, text: str) -> None:
        self._output.write(text)
        self._output.flush()


def _bar(name: str, moved: int, remaining: int | None) -> str:
    label = f"{_safe(name):<{NAME_WIDTH}.{NAME_WIDTH}}"
    if remaining is None:
        return f"{label} [{'?' * BAR_WIDTH}] {moved:,}"
    total = moved + remaining
    filled = BAR_WIDTH * moved // total if total else BAR_WIDTH
    return f"{label} [{'#' * filled:-<{BAR_WIDTH}}] {moved:,}/{total:,}"


def _safe(text: str) -> str:
    return escape_controls(printable(text))
