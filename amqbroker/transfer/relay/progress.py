"""Saves the progress of a link in its parameter, where it outlasts restarts and failovers.

Only the controller can change definitions, so it runs these links. The progress is a table:

    key        `LinkSpec.progress_key`; with another key, the link starts afresh
    remaining  the number of messages until the link deletes itself
    offset, checksum, since   the position in a stream (stream_position.py)

`remaining` is durable before the messages that it counts are acknowledged, so no crash can make a
link take more than its limit. A position is saved once a second and when the link stops.
"""

import math
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.encoding import parameter_key
from amqbroker.core.definitions.parameters import Parameter
from amqbroker.exchanges.base import Table
from amqbroker.transfer.relay.spec import LinkSpec

SAVE_INTERVAL_S: Final = 1.0


def parameter_of(broker: Broker, spec: LinkSpec) -> Parameter | None:
    """Return the parameter that defines a link, if it still exists."""
    vhost = broker.vhosts.get(spec.id.vhost)
    return None if vhost is None else vhost.parameters.get(spec.parameter)


def saved_progress(broker: Broker, spec: LinkSpec) -> Table:
    """Return the progress from which a link continues, which may be empty."""
    parameter = parameter_of(broker, spec)
    if parameter is None or not spec.progress_key:
        return {}
    return parameter.progress if parameter.progress.get("key") == spec.progress_key else {}


@final
class ProgressWriter:
    """Writes the progress of one run of a link."""

    def __init__(self, broker: Broker, spec: LinkSpec) -> None:
        parameter = parameter_of(broker, spec)
        self.token = "" if parameter is None else parameter.token
        self._broker = broker
        self._spec = spec
        self._position = 0
        self._saved_at = -math.inf

    def is_durable(self) -> bool:
        """Return whether the last write is durable."""
        return self._broker.is_durable(self._position)

    def is_due(self) -> bool:
        """Return whether it is time to save a position again."""
        return self._broker.now >= self._saved_at + SAVE_INTERVAL_S and self.is_durable()

    def save(self, progress: Table) -> bool:
        """Write the progress if it has changed. Return False if this node may not write it."""
        broker, spec = self._broker, self._spec
        parameter = parameter_of(broker, spec)
        if parameter is None or parameter.token != self.token or parameter.is_legacy:
            return True
        if broker.cluster is not None and not broker.cluster.is_controller():
            return False
        progress = {"key": spec.progress_key, **progress}
        if progress != parameter.progress:
            parameter.progress = progress
            key = parameter_key(spec.id.vhost, *spec.parameter)
            self._position = broker.journal.define(key, parameter.encode())
            self._saved_at = broker.now
        return True
