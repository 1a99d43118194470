"""The outcomes that do not fail a run, although they are wrong or have changed."""

from interop.ordinary.comparison import ExpectedFailure, Intended

EXPECTED_FAILURES = (
    ExpectedFailure(
        "cluster/subscribers/all are served after the pause",
        "a mirrored auto-delete queue is deleted, and its consumer is not told",
        is_deterministic=False,
    ),
    ExpectedFailure(
        "cluster/late_mirroring/deliveries",
        "a durable queue's first mirrors do not get its transient messages",
    ),
)

INTENDED = (
    Intended(
        "*/latest_readings/findings",
        ["overflow readings"],
        "the broker cannot tell this queue from a work queue that loses jobs",
        "`MessagesDropped` also fires for work queues that drop messages on purpose",
    ),
)
