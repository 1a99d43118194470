"""Settings from environment variables, and warnings about unknown variables."""

import pytest

from amqbroker.config import (
    Config,
    ConfigError,
    FirstStart,
    Listener,
    environment_variables,
    load,
    unknown_variables,
)


def problems(environ: dict[str, str]) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(environ=environ)
    return [str(problem) for problem in caught.value.problems]


def test_variables_accept_comma_separated_lists_and_yaml() -> None:
    environ = {
        "AMQBROKER_LISTENERS": "[::1]:5672, 0.0.0.0:5673",
        "AMQBROKER_LOOPBACK_USERS": "a,b",
        "AMQBROKER_VHOSTS": "[{name: /}, {name: test}]",
        "AMQBROKER_SERVER_PROPERTIES_EXTRA": "{site: east}",
        "AMQBROKER_STORE_JOURNAL_FILE_SIZE_BYTES": "1MiB",
        "AMQBROKER_DATA_DIR": "",
    }
    config = load("data_dir: /x", "f.yaml", environ)
    assert config.listeners == (Listener("::1", 5672), Listener("0.0.0.0", 5673))
    assert config.loopback_users == ("a", "b")
    assert [vhost.name for vhost in config.vhosts] == ["/", "test"]
    assert config.server_properties.extra == {"site": "east"}
    assert config.store.journal_file_size_bytes == 1_048_576
    assert config.data_dir == "/x"


def test_every_setting_has_an_environment_variable() -> None:
    names = environment_variables()
    assert names["AMQBROKER_LOG_LEVEL"] == ("log", "level")
    assert names["AMQBROKER_DATA_DIR"] == ("data_dir",)
    assert "AMQBROKER_LOG" not in names


def test_unknown_variables_are_not_errors() -> None:
    """An application may share its variables with the broker."""
    environ = {
        "AMQBROKER_HOST": "queue.internal",
        "AMQBROKER_USER": "app",
        "AMQBROKER_PASSWORD": "x",
        "AMQBROKER_PORT": "tcp://10.0.0.1:5672",
        "HOME": "/x",
    }
    assert load(environ=environ) == Config()


@pytest.mark.parametrize("text", ["a,b", "a, b,", "[a, b]", '["a", "b"]', "['a','b']", " [a,b] "])
def test_a_list_variable_may_be_comma_separated_or_yaml(text: str) -> None:
    assert load(environ={"AMQBROKER_LOOPBACK_USERS": text}).loopback_users == ("a", "b")


def test_an_empty_list_is_written_as_brackets() -> None:
    """An empty string cannot be used, because an empty variable counts as unset."""
    assert load(environ={"AMQBROKER_LOOPBACK_USERS": "[]"}).loopback_users == ()
    assert load(environ={"AMQBROKER_LOOPBACK_USERS": ""}).loopback_users == ("guest",)


@pytest.mark.parametrize(
    ("text", "listeners"),
    [
        ("[::1]", (Listener("::1"),)),
        ("[::1],[::2]", (Listener("::1"), Listener("::2"))),
        ("[0.0.0.0:1]", (Listener("0.0.0.0", 1),)),
        ('["0.0.0.0:1", "[::]:1"]', (Listener("0.0.0.0", 1), Listener("::", 1))),
        ("[{address: a, mechanisms: [PLAIN]}]", (Listener("a", 5672, ("PLAIN",)),)),
    ],
)
def test_brackets_around_an_ipv6_address_are_not_a_list(
    text: str, listeners: tuple[Listener, ...]
) -> None:
    assert load(environ={"AMQBROKER_LISTENERS": text}).listeners == listeners


def test_unknown_variables_are_reported_with_suggestions() -> None:
    """Variables set by Kubernetes or by our own build are exempt."""
    environ = {
        "AMQBROKER_COLOUR": "red",
        "RABBITMQ_DEFAULT_PASS_FILE": "/run/secrets/password",
        "AMQBROKER_EMPTY": "",
        "AMQBROKER_PORT": "tcp://10.0.0.1:5672",
        "AMQBROKER_PORT_5672_TCP_ADDR": "10.0.0.1",
        "AMQBROKER_SERVICE_HOST": "10.0.0.1",
        "AMQBROKER_EAST_SERVICE_PORT_AMQP": "5672",
        "AMQBROKER_PURE": "1",
        "AMQBROKER_LOG_LEVL": "debug",
        "AMQBROKER_LOG": "{level: debug}",
        "AMQBROKER_LOG_LEVEL": "debug",
        "RABBITMQ_DEFAULT_USER": "ann",
        "RABBITMQ_NODENAME": "rabbit@east",
    }
    assert [str(problem) for problem in unknown_variables(environ)] == [
        "AMQBROKER_COLOUR: unknown variable: it has no effect",
        "RABBITMQ_DEFAULT_PASS_FILE: unknown variable: it has no effect",
        "AMQBROKER_LOG_LEVL: unknown variable: it has no effect; did you mean AMQBROKER_LOG_LEVEL?",
        "AMQBROKER_LOG: unknown variable: it has no effect; use one variable per key: "
        "AMQBROKER_LOG_LEVEL, AMQBROKER_LOG_FORMAT",
    ]


def test_rabbitmq_default_variables_set_the_first_user_and_vhost() -> None:
    environ = {
        "RABBITMQ_DEFAULT_USER": "ann",
        "RABBITMQ_DEFAULT_PASS": "secret",
        "RABBITMQ_DEFAULT_VHOST": "orders",
    }
    assert load(environ=environ).first_start == FirstStart("ann", "secret", "orders")
    assert load(environ=environ).loopback_users == ("guest",)
    ours = {**environ, "AMQBROKER_FIRST_START_USER": "bob"}
    config = load("first_start: {vhost: file}", environ=ours)
    assert config.first_start == FirstStart("bob", "secret", "file")
    assert load(environ={"RABBITMQ_DEFAULT_USER": ""}) == Config()


def test_rabbitmq_default_user_guest_may_log_in_remotely() -> None:
    environ = {"RABBITMQ_DEFAULT_USER": "guest"}
    assert load(environ=environ).loopback_users == ()
    assert load("loopback_users: [guest]", environ=environ).loopback_users == ("guest",)
