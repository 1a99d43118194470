"""The outcomes that do not fail a run, although they are wrong or have changed."""

from interop.ordinary.comparison import ExpectedFailure, Intended

EXPECTED_FAILURES = (
    ExpectedFailure(
        "node/slow_downloads/the neighbour is served first",
        "slow receivers use up the output budget of all virtual hosts",
    ),
    ExpectedFailure(
        "node/model_loaders/interruptions",
        "the output budget closes workers that do not read for two seconds",
        is_deterministic=False,
    ),
    ExpectedFailure(
        "node/model_loaders/finished jobs",
        "those closes use up the jobs' delivery limit",
        is_deterministic=False,
    ),
    ExpectedFailure(
        "node/model_loaders/findings", "the dropped jobs are reported", is_deterministic=False
    ),
    ExpectedFailure("*/queue_export/saved messages", "`get` stops at 1/16 of the watermark"),
    ExpectedFailure("*/queue_export/status with *", "browsing fails at 1/16 of the watermark"),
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
