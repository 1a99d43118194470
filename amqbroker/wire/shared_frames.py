"""Frame objects that many commands share, because creating one costs more than most handlers.

Applications repeat the same few methods byte for byte: a get in a loop, or the declarations before
each publish. Nobody may modify a shared frame, or tell two commands apart by their frames'
identity. Handlers do both to a frame that omits its queue's name or has the no-wait flag, so those
are never shared. Neither is a login, which has a password.
"""

from typing import Final

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker.wire import methods as m
from amqbroker.wire.method_codec import MethodCodec

CODEC: Final[MethodCodec] = m.CODEC
PAYLOAD_BYTES_MAX: Final = 512
FRAMES_MAX: Final = 512

_SHARED_CLASSES: Final = frozenset(
    [
        *(m.ConnectionTuneOk, m.ConnectionOpen, m.ConnectionClose, m.ChannelOpen, m.ChannelClose),
        *(m.ExchangeDeclare, m.QueueDeclare, m.QueueBind, m.BasicQos, m.BasicGet),
        *(m.ConfirmSelect, m.TxSelect, m.TxCommit),
    ]
)
# The shared frames by their payloads.
decoded: Final[dict[bytes, Frame]] = {}

CONNECTION_OPEN_OK: Final[Frame] = m.ConnectionOpenOk("")
CONNECTION_CLOSE_OK: Final[Frame] = m.ConnectionCloseOk()
CHANNEL_OPEN_OK: Final[Frame] = m.ChannelOpenOk()
CHANNEL_CLOSE_OK: Final[Frame] = m.ChannelCloseOk()
EXCHANGE_DECLARE_OK: Final[Frame] = m.ExchangeDeclareOk()
QUEUE_BIND_OK: Final[Frame] = m.QueueBindOk()
QUEUE_UNBIND_OK: Final[Frame] = m.QueueUnbindOk()
GET_EMPTY: Final[Frame] = m.BasicGetEmpty()
TX_COMMIT_OK: Final[Frame] = m.TxCommitOk()


def decode_shared(payload: bytes) -> Frame:
    """Decode the payload of a method frame. The result may be shared."""
    if i64(len(payload)) > PAYLOAD_BYTES_MAX:
        return CODEC.decode(payload)
    frame = decoded.get(payload)
    if frame is None:
        frame = CODEC.decode(payload)
        if _can_share(frame):
            if len(decoded) >= FRAMES_MAX:
                decoded.clear()
            decoded[payload] = frame
    return frame


def _can_share(frame: Frame) -> bool:
    return (
        type(frame) in _SHARED_CLASSES
        and getattr(frame, "queue", "none").strip("\r\n") != ""
        and not getattr(frame, "nowait", False)
    )
