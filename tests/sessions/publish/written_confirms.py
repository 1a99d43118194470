"""Decodes the confirms in an outbox."""

from pamqp import commands, frame

from amqbroker.wire.outbox import Outbox


def written_confirms(out: Outbox) -> list[tuple[str, int, bool]]:
    """Return the method name, tag and `multiple` flag of each frame written."""
    data = b"".join(out.take())
    found = []
    while data:
        used, channel, method = frame.unmarshal(data)
        assert channel == 7
        assert isinstance(method, commands.Basic.Ack | commands.Basic.Nack)
        found.append((method.name, method.delivery_tag or 0, bool(method.multiple)))
        data = data[used:]
    return found
