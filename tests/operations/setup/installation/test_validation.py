"""A bundle's settings are checked against this machine before its files exist."""

from pathlib import Path

import msgspec
import pytest

from amqbroker.operations.setup.generation.bundle import Bundle
from amqbroker.operations.setup.generation.node_files import Layout
from amqbroker.operations.setup.generation.plan import Plan
from amqbroker.operations.setup.installation.changes import Changes
from amqbroker.operations.setup.installation.services import BROKER, unit_text
from amqbroker.operations.setup.installation.validation import config_problems, has_own_environment
from tests.operations.setup.generated import run


@pytest.mark.long
def test_a_missing_file_is_found_without_writing(tmp_path):
    run("init east a b c")
    plan = msgspec.json.decode(Path("east/plan.json").read_text(), type=Plan)
    layout = Layout(tmp_path / "etc", tmp_path / "data")

    def problems():
        bundle = Bundle.of(plan, plan.nodes[0], layout)
        return config_problems(Changes(bundle, layout, Path("units")), None)

    assert problems() == []
    plan.settings = "tls: {ca_certificates: /missing.pem, client_certificates: optional}"
    assert "/missing.pem" in problems()[0]
    assert not layout.config.exists()


@pytest.mark.parametrize(
    ("line", "expected"),
    [("LimitNOFILE=9", False), ("Environment=A=b", True), ("ExecStartPre=+/bin/fetch", True)],
)
def test_a_unit_may_give_the_broker_more_than_the_check_has(line, expected):
    Path(BROKER).write_text(unit_text(BROKER, Layout(), claims_disk=True))
    Path(f"{BROKER}.d").mkdir()
    Path(f"{BROKER}.d/own.conf").write_text(f"[Service]\n{line}\n")
    assert has_own_environment(Path(BROKER)) == expected
