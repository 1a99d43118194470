"""Displaying a configuration with its secrets redacted."""

import json

from amqbroker.config import Config, load
from amqbroker.config.display import redacted_settings

HASH = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"


def test_redacted_settings_load_again_apart_from_the_passwords() -> None:
    config = load(options={"users": [{"name": "ann", "password": "s3cret", "tags": ["t"]}]})
    tree = redacted_settings(config)
    users = tree.pop("users")
    assert users == [
        {
            "name": "ann",
            "password": "***",
            "password_hash": None,
            "tags": ["t"],
            "permissions": {},
            "topic_permissions": {},
            "max_connections": 0,
            "max_channels": 0,
            "max_publish_rate": 0,
            "max_publish_byte_rate": 0,
        }
    ]
    first = tree["first_start"]
    assert isinstance(first, dict)
    assert first.pop("password") == "***"
    assert load(options=json.loads(json.dumps(tree))) == Config()


def test_passwords_and_hashes_are_redacted() -> None:
    config = load(
        options={
            "tls": {"key_password": "s3cret"},
            "users": [
                {"name": "ann", "password": "s3cret"},
                {"name": "bob", "password_hash": HASH},
            ],
            "listeners": [{"address": "[::1]:5672", "mechanisms": ["PLAIN"]}, "127.0.0.1:1"],
        }
    )
    text = json.dumps(redacted_settings(config))
    assert "s3cret" not in text
    assert HASH not in text
    assert redacted_settings(config)["listeners"] == [
        {"address": "[::1]:5672", "mechanisms": ["PLAIN"]},
        "127.0.0.1:1",
    ]


def test_the_query_of_an_authentication_service_is_hidden() -> None:
    names = ("user_path", "vhost_path", "resource_path", "topic_path")
    config = load(options={"auth": {"http": dict.fromkeys(names, "https://auth/a?key=s3cret")}})
    assert json.dumps(redacted_settings(config)).count('"https://auth/a?***"') == len(names)


def test_proxy_credentials_are_redacted() -> None:
    oauth = {"issuer": "https://id.test", "resource_server_id": "a", "proxy": "http://t0ken@p:3128"}
    tree = redacted_settings(load(options={"auth": {"oauth": oauth}}))
    assert '"proxy": "http://***@p:3128"' in json.dumps(tree)
