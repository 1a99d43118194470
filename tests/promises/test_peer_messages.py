"""Peer messages that the previous release has sent are read correctly, and encoded identically.

peer-messages.json has bodies from the packets of released versions, each with its expected fields.
"""

import json
from functools import partial
from operator import attrgetter
from pathlib import Path

import pytest

from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.messages import (
    claim,
    follow,
    hello,
    mirroring,
    queue_state,
    session,
    settle,
)
from amqbroker.cluster.transport.packing import PacketError, Unpacker

READERS = {
    protocol.HELLO: hello.Hello.read,
    protocol.SESSION: session.OpenSession.read,
    protocol.CLAIM: partial(claim.RemoteClaim.read, "c"),
    protocol.SETTLE: settle.Settlement.read,
    protocol.FOLLOW: follow.FollowRequest.read,
    protocol.MIRROR_RANGES: follow.FollowReply.read,
    protocol.QUEUE_STATE: queue_state.read,
    protocol.SESSION_PREFETCH: session.PrefetchGrant.read,
    protocol.REVOKED: session.Revocation.read,
    protocol.SETTLEMENTS_IGNORED: settle.SettlementsIgnored.read,
    protocol.IN_SYNC: mirroring.InSyncProposal.read,
    protocol.PUBLISH_NUMBERS: mirroring.LastPublishes.read,
    protocol.DELIVERY_COUNT: mirroring.DeliveryCount.read,
    protocol.DEDUPLICATION_IDS: mirroring.DeduplicationIds.read,
    protocol.CATCH_UP_LIMIT: mirroring.CatchUpLimit.read,
}
RECORDED = json.loads(Path(__file__).with_name("peer-messages.json").read_text())

every_message = pytest.mark.parametrize("recorded", RECORDED, ids=lambda each: each["class"])


@every_message
def test_a_recorded_message_keeps_its_fields_and_bytes(recorded):
    body, fields = bytes.fromhex(recorded["body"]), recorded["fields"]
    message = READERS[recorded["type"]](Unpacker(body))
    assert type(message).__name__ == recorded["class"]
    assert {name: repr(attrgetter(name)(message)) for name in fields} == fields
    assert message.pack() == body


@every_message
def test_a_truncated_message_is_a_packet_error(recorded):
    body = bytes.fromhex(recorded["body"])
    with pytest.raises(PacketError):
        READERS[recorded["type"]](Unpacker(body[:-6]))
