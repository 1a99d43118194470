"""RabbitMQ's feature flags."""

import pytest

from amqbroker.management.errors import ManagementError
from amqbroker.management.feature_flags import check_feature_flag, list_feature_flags
from tests.support.default_node import DefaultNode


def test_every_listed_feature_flag_is_enabled(node: DefaultNode) -> None:
    listed = list_feature_flags(node.broker)
    assert {each["state"] for each in listed} == {"enabled"}
    for name in ("all", *(str(each["name"]) for each in listed)):
        check_feature_flag(name)
    with pytest.raises(ManagementError, match="there is no feature flag 'khepri_db'"):
        check_feature_flag("khepri_db")
