"""Starting a broker that accepts tokens."""

import json
import sys

import pytest
from click.testing import CliRunner

from amqbroker.cli.serve import check_config
from amqbroker.server.sockets.listeners import StartConfigError
from amqbroker.testing import broker
from tests.support.admin.api import Api
from tests.support.auth.provider import API_ONLY


def test_a_missing_oauth_extra_names_the_install_command(trusted, monkeypatch):
    monkeypatch.setitem(sys.modules, "jwt", None)
    with (
        pytest.raises(StartConfigError, match="the extra 'oauth'"),
        broker(auth={"oauth": trusted.settings()}),
    ):
        pass


def test_check_config_reports_a_missing_extra(trusted, monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "jwt", None)
    file = tmp_path / "amqbroker.yaml"
    file.write_text(json.dumps({"auth": {"oauth": trusted.settings()}}))
    result = CliRunner().invoke(check_config, [str(file)])
    assert result.exit_code != 0
    assert "the extra 'oauth'" in result.output


def test_an_unreadable_ca_file_prevents_startup(trusted, tmp_path):
    settings = trusted.settings(ca_certificates=str(tmp_path / "missing.pem"))
    with (
        pytest.raises(StartConfigError, match=r"auth\.oauth\.ca_certificates: .*missing\.pem"),
        broker(auth={"oauth": settings}),
    ):
        pass


def test_the_broker_starts_while_the_provider_is_down(trusted, caplog):
    settings = trusted.settings(jwks_uri=f"{trusted.url}/down")
    trusted.overrides["/down"] = (503, "")
    with broker(auth={"oauth": settings}, management=API_ONLY) as running:
        api = Api(running)
        header = f"Bearer {trusted.token('tag:management')}"
        assert api.ask("GET", "whoami", Authorization=header)[0] == 401
        assert api.get("whoami")["name"] == "guest"
    assert "refused a login: the broker has no signing key" in caplog.text
