"""The outcomes that do not fail a run, although they are wrong or have changed."""

from interop.previous_release.comparison import ExpectedFailure, Intended

EXPECTED_FAILURES: tuple[ExpectedFailure, ...] = ()

INTENDED = (
    Intended(
        "*/latest_readings/findings",
        ["overflow readings"],
        "the broker cannot tell this queue from a work queue that loses jobs",
        "`MessagesDropped` also fires for work queues that drop messages on purpose",
    ),
)
