"""`GET /api/attention` lists the queues that need an operator's attention."""


def test_queues_without_a_consumer_are_named_to_those_who_may_see_them(api):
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
