"""How the ids of a queue respond to its events. Every replica keeps them."""

from typing import final, override

from amqbroker.message import Entry
from amqbroker.queues import events
from amqbroker.queues.deduplication.cache import DeduplicationCache, deduplication_of
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import Rules


@final
class Deduplication(Feature):
    """The life cycle of the deduplication cache. Every replica keeps its own copy up to date."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        cache = deduplication_of(queue)
        match event:
            case events.RulesChanged():
                _update_cache(queue, cache, event.old)
            case events.LogOpened():
                if cache is not None:
                    cache.open_log(event.journal)
            case events.ClockJumped():
                if cache is not None:
                    cache.clock_changed()
            case events.Purged():
                if cache is not None and event.is_gradual:
                    # Their ids must be free now, although the messages are released later.
                    cache.find_messages()
            case events.Damaged():
                if cache is not None:
                    cache.find_messages()
            case events.TransientStored():
                if cache is not None:
                    cache.store_transient_ids()
            case events.Deleted():
                if cache is not None:
                    cache.close()
                # The log remains when deduplication is switched off.
                id_log = None if event.journal is None else event.journal.logs.get(-queue.id)
                if id_log is not None:
                    id_log.close()
            case events.Started() | events.Saving() | events.Ended() | events.Deleting():
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        if (cache := deduplication_of(queue)) is not None:
            size = cache.log_bytes + cache.lookup_table_bytes()
            usage.state_bytes += size
            usage.id_bytes += size
            usage.record_bytes += cache.log_bytes

    @override
    def unlisted_entries(self, queue: Queue) -> list[list[Entry]]:
        cache = deduplication_of(queue)
        return [] if cache is None else [cache.entries()]


def _update_cache(queue: Queue, cache: DeduplicationCache | None, old: Rules) -> None:
    header_names = queue.rules.deduplication_header
    if cache is None and header_names is not None:
        cache = DeduplicationCache(queue, header_names)
        if (journal := queue.journal()) is not None:
            cache.open_log(journal)
        queue.admissions = [*queue.admissions, cache]
    elif cache is not None and header_names is None:
        cache.close()
        queue.admissions = [each for each in queue.admissions if each is not cache]
    elif cache is not None and header_names is not None and old is not queue.rules:
        if queue.rules.cache_ttl_ms < old.cache_ttl_ms and cache.count() > 0:
            # The stored deadlines come from the longer period, and not from a wrong clock.
            history = queue.context.wall_clock.history
            history.trust_earlier_ttl(-queue.id, old.cache_ttl_ms, queue.context.wall_ms())
        cache.rules_changed(header_names)
