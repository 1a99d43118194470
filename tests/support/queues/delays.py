"""Publishes through a delayed-message exchange."""

from __future__ import annotations

from pamqp.commands import Basic


def delayed(ch, body, delay_ms):
    headers = {"x-delay": delay_ms}
    properties = Basic.Properties(delivery_mode=2, headers=headers)
    ch.publish(body, exchange="later", key="q", properties=properties)
