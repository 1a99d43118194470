"""The value of a shovel parameter is validated with RabbitMQ's keys and error texts."""

import re

import pytest

from amqbroker.transfer.relay.spec import InvalidLinkError
from amqbroker.transfer.shovels.settings import read_settings

VALID = {"src-uri": "amqp://", "src-queue": "in", "dest-uri": "amqp://far", "dest-queue": "out"}


def settings_with(**keys):
    value = {**VALID, **{key.replace("_", "-"): item for key, item in keys.items()}}
    return read_settings("s", {key: item for key, item in value.items() if item is not None})


def test_legacy_keys_apply_unless_the_new_ones_are_given():
    settings = settings_with(
        prefetch_count=5, delete_after=1, src_delete_after=2, publish_properties=[]
    )
    assert (settings.prefetch_count, settings.delete_after) == (5, 2)


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"src_uri": None}, 'Key "src-uri" not found in s'),
        ({"dest_uri": []}, "dest-uri should be a URI or a list"),
        ({"dest_uri": ["amqp://", "ftp://a:s3cret@h"]}, "item 2 of dest-uri is not a valid URI"),
        ({"src_queue": None}, "Must specify 'src-exchange' or 'src-queue'"),
        ({"src_queue": ""}, "src-queue should be the name of a queue"),
        ({"src_queue": "q" * 256}, "src-queue should be a string of at most 255 bytes"),
        ({"dest_exchange": "x"}, "Cannot specify 'dest-exchange' and 'dest-queue'"),
        ({"ack_mode": "no-ack", "src_delete_after": 1}, "Cannot specify 'no-ack' and numerical"),
        ({"ack_mode": "amqp://a:s3cret@h"}, "ack-mode should be one of"),
        ({"src_delete_after": True}, "src-delete-after should be a number greater than or equal"),
        ({"src_prefetch_count": 65536}, "src-prefetch-count should be a number from 0 to 65535"),
        ({"reconnect_delay": -1}, "reconnect-delay should be a number of seconds"),
        ({"dest_add_forward_headers": 1}, "dest-add-forward-headers should be boolean"),
        ({"dest_publish_properties": {"colour": 1}}, 'Unrecognised terms ["colour"] in dest-pub'),
        ({"dest_publish_properties": {"priority": 256}}, "priority should be a number from 0"),
        ({"src_queue_args": {"n": 2**70}}, "src-queue-args should be an object that fits"),
        ({"dest_keep_address": True}, "dest-keep-address needs 'dest-queue' and a 'dest-uri' with"),
        ({"dest_protocol": "amqp10", "dest_address": "a"}, "amqp10 is not supported"),
        ({"colour": "red"}, 'Unrecognised terms ["colour"] in s'),
    ],
)
def test_an_invalid_value_is_refused_without_revealing_a_password(keys, text):
    with pytest.raises(InvalidLinkError, match=re.escape(text)) as caught:
        settings_with(**keys)
    assert "s3cret" not in str(caught.value)
