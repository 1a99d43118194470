"""The messages and methods that a test client receives."""

from pamqp import base, commands
from pamqp.common import FieldTable

PERSISTENT = commands.Basic.Properties(delivery_mode=2)


class Message:
    """A basic.deliver, basic.get-ok or basic.return, with its properties and body."""

    __slots__ = ("body", "body_frames", "method", "properties")

    def __init__(
        self,
        method: base.Frame,
        properties: commands.Basic.Properties,
        data: bytes,
        body_frames: int,
    ) -> None:
        self.method = method
        self.properties = properties
        self.body = data
        self.body_frames = body_frames

    @property
    def tag(self) -> int:
        """The delivery tag."""
        tag = self.method.delivery_tag
        assert isinstance(tag, int)
        return tag

    @property
    def routing_key(self) -> str:
        return str(self.method.routing_key)

    @property
    def redelivered(self) -> bool:
        return bool(self.method.redelivered)

    @property
    def headers(self) -> FieldTable:
        """The header table; empty when the message has none."""
        return self.properties.headers or {}

    def __repr__(self) -> str:
        return f"<Message {show(self.method)} {self.body[:40]!r}>"


Item = base.Frame | Message


def show(item: object) -> str:
    """Format a frame or message for an assertion failure."""
    if isinstance(item, base.Frame):
        return f"{item.name}({', '.join(f'{k}={v!r}' for k, v in item)})"
    return repr(item)


def check_close(
    close: commands.Connection.Close | commands.Channel.Close,
    code: int,
    text: str | None,
    method: type[base.Frame] | None,
) -> None:
    """Assert a close method's reply code and, if given, its exact text and failing method."""
    assert close.reply_code == code, f"expected {code}, got {show(close)}"
    if text is not None:
        assert close.reply_text == text, f"\nexpected {text}\ngot      {close.reply_text}"
    if method is not None:
        wanted = (method.index >> 16, method.index & 0xFFFF)
        assert (close.class_id, close.method_id) == wanted, f"expected {wanted}, got {show(close)}"
