"""Makes the state that a single broker has recovered from a damaged journal consistent."""

from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.queues.queue import Queue
from amqbroker.queues.streams.public import offset_of, time_of
from amqbroker.runtime import log
from amqbroker.store.journal.local_records import write_local_record
from amqbroker.store.recovery.replay import Recovered


def make_consistent(broker: Broker, recovered: Recovered, queues: list[Queue]) -> None:
    """Call this after exchanges and queues are restored, and before bindings and messages are."""
    if not broker.defaults_created:
        broker.defaults_created = True
        write_local_record(broker.journal, encoding.DEFAULTS_CREATED, encoding.encode({}))
        broker.log(
            log.ERROR,
            "the definitions of the first start are lost. The data directory is not new, so the "
            "default user and virtual host are not created again. Restore a backup, or add what is "
            "missing (amqbroker ctl import_definitions, add_vhost, add_user)",
        )
    for key in list(recovered.definitions):
        if key[:1] == encoding.BINDING_KIND:
            _drop_if_dangling(broker, recovered, key)
    stream_ids = {int(queue.id) for queue in queues if queue.stream is not None}
    for rebuilt in recovered.rebuilt_segments:
        segment = rebuilt.segment
        if segment.queue_id in stream_ids:
            segment.first_offset = offset_of(rebuilt.last_message) - (segment.last - segment.first)
            segment.newest_ms = time_of(rebuilt.last_message)
        broker.log(
            log.WARNING,
            f"{segment.name}: its record in the damaged journal has been rebuilt from the file, "
            f"which holds {segment.live()} messages",
        )


def _drop_if_dangling(broker: Broker, recovered: Recovered, key: bytes) -> None:
    reader = encoding.KeyReader(key)
    vhost_name = reader.name()
    vhost = broker.vhosts.get(vhost_name)
    source, binding = encoding.read_binding(reader)
    if (
        vhost is None
        or source not in vhost.exchanges
        or not vhost.has_destination(binding.destination)
    ):
        del recovered.definitions[key]
        broker.journal.undefine(key)
        broker.log(
            log.ERROR,
            f"a binding from '{source}' to '{binding.destination.name}' in vhost '{vhost_name}' is "
            "removed, because the definition of one of them is lost",
        )
