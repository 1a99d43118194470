"""Two in-memory brokers, `here` and `far`, and a shovel from the queue `in` to the queue `out`."""

from tests.support.links.network import Network
from tests.support.transports import NodeBroker

FAR = "amqp://guest:guest@far"
LOCAL = "amqp://"
FULL = {"x-max-length": 2, "x-overflow": "reject-publish"}


def numbers(count):
    return [b"%d" % number for number in range(count)]


def shovel_value(**keys):
    """Return the definition of a shovel from `here` to `far`.

    Keyword arguments override its keys, with `_` for `-`. A value of None removes the key.
    """
    value = {"src_uri": LOCAL, "src_queue": "in", "dest_uri": FAR, "dest_queue": "out"}
    value |= {"reconnect_delay": 1, **keys}
    return {key.replace("_", "-"): item for key, item in value.items() if item is not None}


class Sites(Network):
    """The network, with a client's channel to each site."""

    def __init__(self, here=None, far=None):
        super().__init__(here=here or NodeBroker(), far=far or NodeBroker())
        self.here = self.channel("here")
        self.far = self.channel("far")

    def push(self, author="", **keys):
        """Start the shovel `s` on `here`, from `here` to `far`."""
        self.set_parameter("here", "shovel", "s", shovel_value(**keys), author)

    def pull(self, **keys):
        """Start the shovel `s` on `here`, from `far` to `here`."""
        self.push(**{"src_uri": FAR, "dest_uri": LOCAL, **keys})

    def send(self, channel, bodies, key="in", **options):
        """Publish messages, and let the links move them."""
        for body in bodies:
            channel.publish(body, key=key, **options)
        self.run()

    @property
    def status(self):
        [status] = self.statuses("here")
        return status

    def log(self):
        return "\n".join(self.sites["here"].log_lines)


def imitate_rabbitmq(broker):
    """Make a broker look like RabbitMQ to links, by hiding amqbroker's link capabilities."""
    capabilities = broker.node.broker.handshake_offer.properties["capabilities"]
    del capabilities["link_ids"], capabilities["ordered_links"]
    broker.node.broker.handshake_offer.start_frames.clear()
