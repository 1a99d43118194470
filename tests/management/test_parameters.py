"""Runtime parameters are stored unchanged and survive restarts."""

import json

import pytest

from amqbroker.management import parameters
from amqbroker.management.access.access_listing import ACCESS_LISTINGS
from amqbroker.management.errors import BAD_ARGUMENT, NOT_FOUND, ManagementError
from tests.support.factories import Restartable

VALUES: list[object] = [
    {"uri": "amqp://", "x" * 300: [1, 2.5, None, True]},
    [],
    "text \ud800",
    2**70,
    None,
]


@pytest.mark.parametrize("value", VALUES)
def test_any_json_parameter_value_survives_a_restart(value: object) -> None:
    home = Restartable()
    parameters.set_parameter(home.broker, "/", "federation", "s", value)
    parameters.set_global_parameter(home.broker, "g", value)
    home.restart()
    assert list(parameters.list_parameters(home.broker, "/")) == [
        {"vhost": "/", "component": "federation", "name": "s", "value": value}
    ]
    assert parameters.list_global_parameters(home.broker) == [{"name": "g", "value": value}]


def test_cleared_parameters_stay_cleared_after_a_restart() -> None:
    home = Restartable()
    parameters.set_parameter(home.broker, "/", "federation", "s", 1)
    parameters.set_global_parameter(home.broker, "g", 1)
    parameters.clear_parameter(home.broker, "/", "federation", "s")
    parameters.clear_global_parameter(home.broker, "g")
    home.restart()
    assert list(parameters.list_parameters(home.broker, "/")) == []
    assert parameters.list_global_parameters(home.broker) == []


def test_clearing_an_unknown_parameter_is_not_found() -> None:
    home = Restartable()
    with pytest.raises(ManagementError) as caught:
        parameters.clear_parameter(home.broker, "/", "federation", "s")
    assert (caught.value.code, caught.value.text) == (NOT_FOUND, "Parameter does not exist")
    with pytest.raises(ManagementError, match="Parameter does not exist"):
        parameters.clear_global_parameter(home.broker, "g")


@pytest.mark.parametrize("component", ["policy", "operator_policy"])
def test_policies_cannot_be_set_or_cleared_as_parameters(component: str) -> None:
    home = Restartable()
    with pytest.raises(ManagementError, match="policies may not be set using this method"):
        parameters.set_parameter(home.broker, "/", component, "p", {})
    with pytest.raises(ManagementError, match="policies may not be cleared using this method"):
        parameters.clear_parameter(home.broker, "/", component, "p")


def test_an_unknown_component_is_refused() -> None:
    home = Restartable()
    with pytest.raises(ManagementError) as caught:
        parameters.set_parameter(home.broker, "/", "shovels", "s", {})
    assert caught.value.code == BAD_ARGUMENT
    assert caught.value.text == "Validation failed\n\ncomponent shovels not found"


@pytest.mark.parametrize("name", ["", "x" * 256, "\ud800"])
def test_an_invalid_parameter_name_is_refused(name: str) -> None:
    home = Restartable()
    with pytest.raises(ManagementError) as caught:
        parameters.set_parameter(home.broker, "/", "federation", name, 1)
    assert caught.value.code == BAD_ARGUMENT
    assert list(parameters.list_parameters(home.broker, "/")) == []


def test_vhost_limits_cannot_be_set_as_parameters() -> None:
    home = Restartable()
    with pytest.raises(ManagementError, match="set_vhost_limits"):
        parameters.set_parameter(home.broker, "/", "vhost-limits", "limits", {})


def test_a_value_that_is_not_json_is_refused() -> None:
    home = Restartable()
    for value in (float("nan"), {1}, b""):
        with pytest.raises(ManagementError, match="the value is not valid JSON"):
            parameters.set_global_parameter(home.broker, "g", value)


def test_a_value_nested_deeper_than_64_levels_is_refused() -> None:
    home = Restartable()
    value: list[object] = []
    for _ in range(64):
        value = [value]
    with pytest.raises(ManagementError, match="nested deeper than 64 levels"):
        parameters.set_global_parameter(home.broker, "g", {"in": value[0]})
    assert parameters.list_global_parameters(home.broker) == []
    parameters.set_global_parameter(home.broker, "g", value[0])
    assert parameters.list_global_parameters(home.broker) == [{"name": "g", "value": value[0]}]


def test_listing_one_parameter_decodes_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    home = Restartable()
    for number in range(5):
        parameters.set_parameter(home.broker, "/", "federation", f"p{number}", number)
    decoded, loads = [], json.loads
    monkeypatch.setattr(json, "loads", lambda text: decoded.append(text) or loads(text))
    [listing] = [each for each in ACCESS_LISTINGS if each.name == "parameters"]
    assert list(listing.rows(home.broker, ["value"], names=["p3"])) == [[3]]
    assert decoded == ["3"]
