"""`GET /api/attention` lists the queues that need an operator's attention."""


def test_unconsumed_queues_are_reported_only_to_permitted_users(api):
    api.put("queues/%2F/forgotten", {})
    with api.connect() as connection:
        connection.channel().basic_publish("", "forgotten", b"m")
    found = api.get("attention")
    (row,) = found["findings"]
    assert (row["kind"], row["name"], row["count"]) == ("unconsumed", "forgotten", 1)
    assert found["counts"]["unconsumed"] == 1
    assert api.as_user("management").get("attention") == found
    api.put("users/stranger", {"password": "stranger", "tags": "monitoring"})
    found = api.as_user("stranger").get("attention")
    assert found["findings"] == []


def test_findings_are_ranked_by_severity_before_size(api):
    dead_letter = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    api.put("queues/%2F/full", {"arguments": {**dead_letter, "x-max-length": 0}})
    for name in ("dead", "paused"):
        api.put(f"queues/%2F/{name}", {})
    api.ask("PUT", "queues/%2F/paused/pause")
    with api.connect() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for name in ("full", "full", "paused"):
            channel.basic_publish("", name, b"m")
    found = [row for row in api.get("attention")["findings"] if row["name"] in ("dead", "paused")]
    assert [(row["name"], row["severity"], row["paused"]) for row in found] == [
        ("paused", "warning", True),
        ("dead", "info", False),
    ]
