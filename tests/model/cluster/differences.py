"""The model of a healthy cluster: one broker, apart from the differences listed here."""

from tests.model.broker import Broker


class ClusterBroker(Broker):
    """The model of one virtual host on three nodes."""

    def __init__(self, *, pages, copies):
        super().__init__(pages=pages)
        self.copies = copies

    def is_replicated(self, queue):
        return queue.durable and (queue.rules.is_quorum or self.copies > 1)

    def _next_deliveries(self, channel, view):
        firsts = {}
        for shown in (shown for each, shown in view.deliveries if each is channel):
            consumer = channel.consumers.get(shown.consumer)
            firsts.setdefault(consumer and consumer.queue, shown)
        return self.order.arrange(firsts.values())

    def _pass_on(self, view):
        firsts = {}
        for shown in view.deaths:
            firsts.setdefault(shown.death[0], shown)
        for shown in self.order.arrange(firsts.values()):
            view.deaths.sort(key=lambda each: each is not shown)
            if super()._pass_on(view):
                return True
        return super()._pass_on(view)
