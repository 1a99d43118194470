"""The reply texts of a failed `tx.commit`."""

from amqbroker.sessions.transactions.commit_checks import REVOKED_TEXT

TIMED_OUT = f"PRECONDITION_FAILED - {REVOKED_TEXT}"
REFUSED = "PRECONDITION_FAILED - partial tx completion"
