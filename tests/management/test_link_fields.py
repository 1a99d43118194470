"""The status of links has RabbitMQ's field names and values."""

from amqbroker.management.link_fields import federation_fields, shovel_fields
from amqbroker.management.links import COLUMNS

ROW = {**dict.fromkeys(COLUMNS), "since_ms": 86_400_999, "reason": "why", "details": {}}


def test_a_blocked_shovel_without_a_limit_has_rabbitmqs_status_fields():
    fields = shovel_fields({**ROW, "state": "blocked"})
    assert (fields["blocked_status"], fields["remaining"]) == ("blocked", "unlimited")
    assert fields["timestamp"] == "1970-01-02 00:00:00"


def test_only_a_failed_federation_link_has_an_error():
    fields = federation_fields({**ROW, "state": "terminated"})
    assert (fields["status"], fields["error"]) == ("error", "why")
    assert "error" not in federation_fields({**ROW, "state": "blocked"})
