"""Checks that channels forget their finished consumers. In-memory nodes run this after a turn."""

from amqbroker.sessions.registry import registry_of

# With more clients, a check after every turn would make a test quadratic.
CLIENTS_CHECKED_MAX = 50


def check_consumer_leaks(broker):
    """Assert that no channel tracks a consumer that is cancelled and has no deliveries."""
    if len(registry_of(broker).clients) > CLIENTS_CHECKED_MAX:
        return
    for client in registry_of(broker).clients.values():
        for channel in client.channels.values():
            for watch in channel.ack_watches.values():
                assert watch.consumer is None or not watch.is_idle(), (
                    f"the finished consumer {watch.consumer.tag} is still watched on {broker.name}"
                )
            for consumer in channel.blocked_consumers:
                assert consumer.blocked, consumer.tag
                assert channel.consumers.get(consumer.tag) is consumer, consumer.tag
