"""Translation of RabbitMQ's settings for the default user, loopback users and definitions."""

import pytest

from amqbroker.config import FirstStart, Permission


@pytest.mark.parametrize(
    ("lines", "names"),
    [
        (["loopback_users = none"], ()),
        (["loopback_users.guest = false"], ()),
        (["loopback_users.a\\.b = true"], ("a.b",)),
        (["default_user = ann"], ("guest",)),
    ],
)
def test_loopback_users_are_translated_with_a_warning_about_guest(translate, lines, names):
    outcome = translate(*lines)
    assert outcome.config.loopback_users == names
    assert "can log in from any host with the password 'guest'" in outcome.messages


def test_the_default_user_gets_no_more_rights_than_in_rabbitmq(translate):
    outcome = translate(
        *("default_user = ann", "default_pass = pw", "default_vhost = shop"),
        *("default_user_tags.management = true", "default_user_tags.administrator = false"),
        *(f"default_permissions.{name} = ^{name}" for name in ("configure", "write", "read")),
    )
    swapped = Permission(configure="^configure", write="^read", read="^write")
    assert outcome.config.first_start == FirstStart("ann", "pw", "shop", ("management",), swapped)


@pytest.mark.parametrize(
    "key", ["load_definitions", "management.load_definitions", "definitions.local.path"]
)
def test_every_definitions_key_sets_the_definitions_file(translate, key):
    assert translate(f"{key} = all.json").config.definitions.file == "all.json"


@pytest.mark.parametrize(
    "lines",
    [
        ["load_definitions = /etc/definitions/"],
        ["definitions.import_backend = https", "definitions.https.url = https://a.test"],
        ["definitions.skip_if_unchanged = true"],
    ],
)
def test_definitions_that_are_not_imported_do_not_bring_guest_back(translate, lines):
    config = translate(*lines, "loopback_users = none").config
    assert config.definitions.file == ""
    assert config.first_start == FirstStart(password="", tags=(), permissions=Permission())


def test_an_import_that_would_restore_deleted_users_is_unsafe(translate):
    outcome = translate("load_definitions = a.json", "definitions.skip_if_unchanged = true")
    assert outcome.keys("unsafe") == ["definitions.skip_if_unchanged"]
