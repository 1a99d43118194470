"""Findings about certificates that have expired, or soon will."""

from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.management.findings import kinds
from amqbroker.management.findings.report import Row

WARNING_S: Final = 14 * 86_400
# Short-lived certificates are usually renewed when a third of their lifetime is left.
WARNING_SHARE: Final = 0.25


def certificate_findings(broker: Broker, wall_s: float) -> list[Row]:
    """Return a finding for each setting whose loaded certificate is due for renewal."""
    rows: list[Row] = []
    for setting, (since, until) in broker.alarms.certificate_periods.items():
        left_s = until - wall_s
        if left_s < min(WARNING_S, (until - since) * WARNING_SHARE):
            kind = kinds.CERTIFICATE_EXPIRING if left_s > 0 else kinds.CERTIFICATE_EXPIRED
            rows.append([kind, "", broker.name, 1, 0.0, round(abs(left_s), 1), setting, "", ""])
    return rows
