"""The conditions that the operator creates, each in its phase."""

import time
from functools import partial

from interop.previous_release.container import LIMIT_MIB
from interop.previous_release.deployment import OVERLAPPING, SHORT_HEARTBEAT_S
from interop.previous_release.phases import Phase


def actions(deployment):
    """Return the operator's actions by phase."""
    if deployment.is_cluster:
        return {
            Phase.PAUSE: [deployment.pause],
            Phase.ROLLING_RESTART: [deployment.restart_in_turn],
        }
    raise_alarm, clear_alarm = (partial(deployment.set_disk_alarm, each) for each in (True, False))
    restart, kill = [deployment.use_tls, deployment.restart], [deployment.kill]
    if deployment.layout == OVERLAPPING:
        restart, kill = ([raise_alarm, *each, clear_alarm] for each in (restart, kill))
    return {
        # With the whole watermark, a backlog that fills it would take three times as long.
        Phase.BEFORE_BACKLOG: [partial(deployment.set_watermark_for, LIMIT_MIB // 2)],
        Phase.AFTER_BACKLOG: [partial(deployment.set_watermark_for, LIMIT_MIB)],
        Phase.DISK_FILLS: [raise_alarm],
        Phase.AFTER_DISK_ALARM: [clear_alarm],
        Phase.RESTART: restart,
        # Long enough for either side to miss the other's heartbeats.
        Phase.TLS: [partial(time.sleep, 2.5 * SHORT_HEARTBEAT_S)],
        Phase.KILL: kill,
    }
