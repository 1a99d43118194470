"""The warning about the default password of the `guest` user."""

from __future__ import annotations

from random import Random

import pytest

from amqbroker.config import load
from amqbroker.node import Node
from amqbroker.server.guest import warn_about_guest
from amqbroker.store.journal import Journal


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ({}, ""),
        ({"listeners": ["localhost:0", "[::1]:0", "127.0.0.2:0"]}, ""),
        (
            {"listeners": ["127.0.0.1:0", "0.0.0.0:5672"]},
            "the broker listens on 0.0.0.0:5672, and user 'guest' still has the password 'guest': "
            "it may log in from this host only (loopback_users), but any local user can do "
            "so. Change the password (amqbroker ctl change_password guest) or delete the user "
            "(amqbroker ctl delete_user guest)",
        ),
        (
            {"listeners": ["[::]:5672"], "loopback_users": []},
            "the broker listens on [::]:5672, and user 'guest' still has the password 'guest': it "
            "may log in from anywhere: anyone who can reach the broker has full control of it. "
            "Change the password (amqbroker ctl change_password guest) or delete the user "
            "(amqbroker ctl delete_user guest)",
        ),
        ({"listeners": ["0.0.0.0:5672"], "users": [{"name": "guest", "password": "other"}]}, ""),
        ({"listeners": ["0.0.0.0:5672"], "users": [{"name": "ann", "password": "guest"}]}, ""),
    ],
)
def test_a_public_listener_with_the_default_guest_password_logs_a_warning(
    settings: dict[str, object], warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(load(options=settings), Journal(), None, Random(1), 0.0)
    warn_about_guest(node.broker)
    assert caplog.messages == ([warning] if warning else [])
