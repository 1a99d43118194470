"""Translation of RabbitMQ's settings for limits, alarms and logging."""

from operator import attrgetter

import pytest

from amqbroker.config import Amount

MEMORY = "vm_memory_high_watermark"


@pytest.mark.parametrize(
    ("text", "path", "value"),
    [
        ("frame_max = 128KB", "limits.frame_max", 131_072),
        ("frame_max = 0", "limits.frame_max", 134_217_728),
        ("handshake_timeout = 1500", "limits.handshake_timeout_s", 2),
        ("connection_max = infinity\nranch_connection_max = 9", "limits.connections_max", 9),
        ("consumer_timeout = 31622400000", "limits.consumer_timeout_ms", 0),
        ("max_message_size = 1000", "limits.message_size_bytes_max", 1000),
        ("default_queue_type = quorum", "default_queue_type", "quorum"),
        ("cluster_name = no", "server_properties.cluster_name", "no"),
        (f"{MEMORY}.relative = 1.0", "memory.high_watermark", Amount(share=1.0)),
        (
            f"{MEMORY}.absolute = 2GiB\n{MEMORY}.relative = 0.5",
            "memory.high_watermark",
            Amount(2**31),
        ),
        (
            f"{MEMORY}.relative = 0.5\ntotal_memory_available_override_value = 2GB",
            "memory.high_watermark",
            Amount(10**9),
        ),
        ("disk_free_limit.absolute = 50000", "disk.free_limit", Amount(50_000)),
        ("disk_free_limit.relative = 0.00001", "disk.free_limit", Amount(share=0.00001)),
        ("log.console.level = critical\nlog.file.level = debug", "log.level", "error"),
        ("log.console.formatter = json", "log.format", "json"),
    ],
)
def test_limit_keys_translate_to_their_settings(translate, text, path, value):
    assert attrgetter(path)(translate(text).config) == value


def test_connection_max_zero_does_not_become_unlimited(translate):
    assert translate("connection_max = 0").keys("invalid") == ["connection_max"]


def test_the_names_of_rabbitmq_4_3_replace_the_older_ones(translate):
    limits = translate(
        "channel_max = 9", "max_channels_per_connection = 16", "max_connections = 100"
    ).config.limits
    assert (limits.channel_max, limits.connections_max) == (16, 100)
    lines = ("max_channels_per_connection = 16", "channel_max = 9")
    assert translate(*lines).config.limits.channel_max == 16
    files = {"advanced.config": "[{rabbit, [{channel_max, 4}]}]."}
    assert translate(*lines, files=files).config.limits.channel_max == 4


def test_a_default_prefetch_is_obeyed_unless_it_is_global(translate):
    terms = "[{rabbit, [{default_consumer_prefetch, {false, 25}}]}]."
    assert translate(files={"advanced.config": terms}).config.limits.default_prefetch == 25
    outcome = translate(files={"advanced.config": terms.replace("false", "true")})
    assert outcome.keys("unsupported") == ["rabbit.default_consumer_prefetch"]


def test_the_names_of_rabbitmq_4_4_are_translated(translate):
    limits = translate(
        "max_channels = 64", "consumer_timeout_response = notify_consumer"
    ).config.limits
    assert (limits.channel_max, limits.consumer_timeout_action) == (64, "cancel")
    closing = translate("consumer_timeout_response = close_channel")
    assert closing.config.limits.consumer_timeout_action == "close"
