"""An application that leaves transient messages in every state in the queue `q`."""

from datetime import UTC, datetime

from pamqp.commands import Basic

from tests.support.transports import WALL_AT_ZERO

OPTIONS = {
    "plain": {},
    "priorities": {"x-max-priority": 2},
    "groups": {"x-group-header": "customer"},
    "schedule": {"x-schedule-header": "at"},
    "retries": {"x-delayed-retry-type": "all", "x-delayed-retry-min": 4000},
    "unique": {"x-message-deduplication": True},
}


class Application:
    """Publishes, takes, settles and purges at random, and knows which messages remain."""

    def __init__(self, site, ch, random):
        self.site, self.random, self.ch = site, random, ch
        self.persistent_share = random.choice((0.0, 0.0, 0.5))
        self.count, self.remaining, self.held, self.delivered = 0, set(), [], set()

    def publish(self):
        random = self.random
        self.count += 1
        at = datetime.fromtimestamp(WALL_AT_ZERO + self.site.now + random.choice((0, 4)), UTC)
        headers = {"customer": random.randrange(6), "at": at.isoformat()}
        headers["x-deduplication-header"] = str(self.count)
        mode = 1 + (random.random() < self.persistent_share)
        properties = Basic.Properties(
            delivery_mode=mode, priority=random.randrange(3), headers=headers
        )
        self.ch.publish(b"%2000d" % self.count, key="q", properties=properties)
        self.remaining.add(self.count)

    def work(self, steps):
        ch, random = self.ch, self.random
        for chance in [random.random() for _ in range(steps)]:
            if chance < 0.2:
                with ch.peer.one_write():
                    for _ in range(random.randrange(12)):
                        self.publish()
            elif chance < 0.21:
                ch.purge("q")
                self.remaining = {int(each.body) for each in self.held}
            elif chance < 0.7 and (message := ch.get("q")):
                self.held.append(message)
                self.delivered.add(int(message.body))
            elif self.held:
                message = self.held.pop(random.randrange(len(self.held)))
                if chance < 0.85:
                    ch.ack(message.tag)
                    self.remaining.remove(int(message.body))
                else:
                    ch.send(Basic.Reject(message.tag, requeue=True))
