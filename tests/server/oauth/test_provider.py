"""Downloading the provider's keys, from a real HTTP server."""

import json
import socket
import ssl

import anyio
import pytest
import trustme

from amqbroker.config.model import OAuth
from amqbroker.server.oauth import provider as provider_module
from amqbroker.server.oauth.provider import DISCOVERY_PATH, RETRY_INTERVAL_S, Provider
from tests.support.auth.provider import Issuer
from tests.support.polling import WAIT_S


@pytest.fixture
def issuer():
    with Issuer().serving() as serving:
        yield serving


class Follower:
    """A `Provider` with a simulated clock."""

    def __init__(self, issuer, /, **changes):
        self.now = 0.0
        self.provider = Provider(OAuth(**issuer.settings(**changes)), lambda: self.now)

    def refresh(self, after_s=RETRY_INTERVAL_S, logins=1):
        async def log_in():
            async with anyio.create_task_group() as tasks:
                for _ in range(logins):
                    tasks.start_soon(self.provider.refresh_on_demand)

        self.now += after_s
        anyio.run(log_in)
        return self.provider.keys


def test_unknown_key_ids_cause_at_most_one_download_per_interval(issuer):
    follower = Follower(issuer)
    follower.refresh(logins=20)
    follower.refresh(after_s=RETRY_INTERVAL_S - 1)
    assert issuer.requested_paths == [DISCOVERY_PATH, "/jwks_uri"]
    issuer.rotate_key()
    assert follower.refresh(after_s=1).verify(issuer.token().encode())


def test_a_configured_key_url_needs_no_discovery(issuer):
    assert len(Follower(issuer, jwks_uri=f"{issuer.url}/keys").refresh()) == 1
    assert issuer.requested_paths == ["/keys"]


@pytest.mark.parametrize(
    ("status", "body", "reason"),
    [
        (500, "", "status 500"),
        (302, "", "status 302"),
        (200, "<html>", "not a JSON object"),
        (200, "{}", "not a JSON Web Key Set"),
        pytest.param(200, " " * 1_048_577, "larger than", id="large"),
    ],
)
def test_the_keys_survive_a_failed_download(issuer, caplog, status, body, reason):
    follower = Follower(issuer)
    follower.refresh()
    issuer.overrides["/jwks_uri"] = (status, body)
    assert follower.refresh().verify(issuer.token().encode())
    assert reason in caplog.text


def test_a_broker_without_keys_retries_soon_and_logs_once(issuer, monkeypatch, caplog):
    monkeypatch.setattr(provider_module, "FIRST_RETRY_INTERVAL_S", 0.0)
    monkeypatch.setattr(provider_module, "RETRY_INTERVAL_S", 3600)
    issuer.overrides["/jwks_uri"] = (503, "")
    provider = Follower(issuer).provider

    async def outage():
        with anyio.fail_after(WAIT_S):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(provider.run)
                while not provider.keys:
                    if issuer.requested_paths.count("/jwks_uri") >= 3:
                        issuer.overrides.clear()
                    await anyio.sleep(0.001)
                tasks.cancel_scope.cancel()

    anyio.run(outage)
    assert caplog.text.count("status 503") == 1


def test_a_withdrawn_key_is_dropped(issuer, caplog):
    follower = Follower(issuer)
    follower.refresh()
    issuer.overrides["/jwks_uri"] = (200, '{"keys": []}')
    assert len(follower.refresh()) == 0
    assert "no usable signing key" in caplog.text


@pytest.mark.parametrize(
    ("field", "reason"), [("issuer", "calls itself"), ("jwks_uri", "not an https:// URL")]
)
def test_invalid_discovery_metadata_is_rejected(issuer, caplog, field, reason):
    metadata = issuer.metadata() | {field: issuer.url.replace("http:", "ftp:")}
    issuer.overrides[DISCOVERY_PATH] = (200, json.dumps(metadata))
    assert len(Follower(issuer).refresh()) == 0
    assert reason in caplog.text


def test_a_silent_provider_times_out(monkeypatch, caplog):
    monkeypatch.setattr(provider_module, "TIMEOUT_S", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        Follower(Issuer(), issuer=f"http://127.0.0.1:{silent.getsockname()[1]}").refresh()
    assert "no response within" in caplog.text


def test_keys_from_an_untrusted_server_are_refused(tmp_path):
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with Issuer().serving(context) as issuer:
        assert len(Follower(issuer).refresh()) == 0
        assert len(Follower(issuer, ca_certificates=str(tmp_path / "ca.pem")).refresh()) == 1


def test_a_custom_discovery_url_may_name_an_additional_issuer(issuer):
    metadata = issuer.metadata() | {"issuer": "https://v1.test/"}
    issuer.overrides["/other?appid=1"] = (200, json.dumps(metadata))
    url = f"{issuer.url}/other?appid=1"
    assert len(Follower(issuer, discovery_url=url).refresh()) == 0
    follower = Follower(issuer, discovery_url=url, additional_issuers=("https://v1.test/",))
    assert len(follower.refresh()) == 1


def test_a_changed_key_file_is_reloaded_without_contacting_the_provider(
    issuer, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(provider_module, "FILES_INTERVAL_S", 0.001)
    file = tmp_path / "keys.json"
    file.write_text(json.dumps({"keys": issuer.public_keys()}))
    provider = Follower(issuer, jwks_file=str(file)).provider

    async def replace_file(text, is_noticed):
        file.write_text(text)
        with anyio.fail_after(WAIT_S):
            while not is_noticed():  # noqa: ASYNC110 - the provider signals no event
                await anyio.sleep(0.001)

    async def follow():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(provider.run)
            await replace_file("{", lambda: "1 keys stay in use" in caplog.text)
            assert provider.keys.verify(issuer.token().encode())
            await replace_file('{"keys": []}', lambda: not provider.keys)
            tasks.cancel_scope.cancel()

    anyio.run(follow)
    assert issuer.requested_paths == []
