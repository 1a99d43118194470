"""The checklist that every client runs, and the format of its results.

A client is a program in any language. It runs the checks in order, and prints one line per check to
standard output:

    CHECK <name> ok
    CHECK <name> FAIL <reason, one line>
    CHECK <name> n/a <reason, one line>        the client library cannot express the check

Other lines are ignored, and a check without a line counts as failed. The runner needs only
`parse_line`. Python clients also use `run`, which keeps a hung check from blocking the rest.
"""

import threading
import time
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

#: Name and meaning of each check, in the order in which clients run them.
CHECKS: Final[dict[str, str]] = {
    "connect": "log in, open channels; a wrong password and an unknown virtual host are refused",
    "declare": "declare, bind, purge and delete queues and exchanges; the counts are right",
    "confirm": "publish in confirm mode, every message is confirmed",
    "consume": "messages arrive once, in order, with body, properties and headers unchanged",
    "ack_each": "acknowledge one by one, the queue ends empty",
    "ack_multiple": "one acknowledgement settles all up to its tag and none after it",
    "nack_requeue": "a refused message comes back to its place, marked redelivered, or goes away",
    "redelivered": "messages unacked when the TCP connection is lost come back marked redelivered",
    "fanout": "every bound queue gets a copy",
    "topic": "`*` and `#` in binding keys",
    "headers": "headers exchange with x-match all and any",
    "get": "basic.get from an empty and from a filled queue",
    "mandatory": "an unroutable mandatory message is returned with 312 NO_ROUTE",
    "prefetch": "never more unacked messages than the prefetch count",
    "body_10mib": "a body of 10 MiB arrives byte for byte, and so does an empty one",
    "error_404": "missing queue and missing exchange, as this client reports them",
    "error_405": "another connection's exclusive queue, as this client reports it",
    "error_406": "other arguments at declare, an unknown tag at ack, as this client reports them",
    "heartbeat": "an idle connection lives on for more than three heartbeat intervals",
    "close": "close and close-ok; what belonged to the connection is gone afterwards",
}

OK: Final = "ok"
FAIL: Final = "FAIL"
NOT_APPLICABLE: Final = "n/a"

_MAX_REASON_CHARS: Final = 400


class Result(NamedTuple):
    """The outcome of one check; `reason` is empty when it passed."""

    check: str
    outcome: str
    reason: str = ""

    def line(self) -> str:
        """Format the result as a line of client output."""
        return f"CHECK {self.check} {self.outcome} {self.reason}".rstrip()


class NotApplicableError(Exception):
    """Raised by a check that the client library cannot express."""


def parse_line(line: str) -> Result | None:
    """Parse a line of client output. Return None if it is not a result."""
    words = line.rstrip("\r\n").split(" ", 3)
    if len(words) < 3 or words[0] != "CHECK" or words[2] not in (OK, FAIL, NOT_APPLICABLE):
        return None
    return Result(words[1], words[2], words[3].strip() if len(words) > 3 else "")


def run(
    checks: Mapping[str, Callable[[], None]],
    *,
    check_s: float | None = 20.0,
    total_s: float = 55.0,
) -> bool:
    """Run the checks in order, print their results, and return whether none failed.

    Each check runs in its own thread, and is abandoned after `check_s` seconds so that the rest can
    still run. If `check_s` is None, checks run in the calling thread, as some libraries require,
    and each must terminate by itself.
    """
    deadline = time.monotonic() + total_s
    failed = False
    for name, check in checks.items():
        left = deadline - time.monotonic()
        if left <= 0:
            result = Result(name, FAIL, "not run: the checks before it took all the time")
        elif check_s is None:
            result = _outcome(name, check)
        else:
            result = _outcome_within(name, check, min(check_s, left))
        failed = failed or result.outcome == FAIL
        print(result.line(), flush=True)
    return not failed


def _outcome(name: str, check: Callable[[], None]) -> Result:
    try:
        check()
    except NotApplicableError as error:
        return Result(name, NOT_APPLICABLE, _one_line(str(error)))
    except Exception as error:  # a failed check must not stop the remaining ones
        return Result(name, FAIL, describe(error))
    return Result(name, OK)


def _outcome_within(name: str, check: Callable[[], None], limit_s: float) -> Result:
    results: list[Result] = []
    thread = threading.Thread(
        target=lambda: results.append(_outcome(name, check)), name=f"check-{name}", daemon=True
    )
    thread.start()
    thread.join(limit_s)
    return results[0] if results else Result(name, FAIL, f"no answer within {limit_s:.0f} s")


def describe(error: BaseException) -> str:
    """Format an exception as one line, including its type unless it is a failed assertion."""
    if isinstance(error, AssertionError) and error.args:
        return _one_line(str(error))
    return _one_line(f"{type(error).__name__}: {error}".removesuffix(": "))


def _one_line(text: str) -> str:
    joined = " ".join(text.split())
    return joined if len(joined) <= _MAX_REASON_CHARS else joined[: _MAX_REASON_CHARS - 3] + "..."
