"""Runs npm's oidc-provider (provider/provider.js), and requests tokens from it."""

import subprocess
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request

import jwt
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from interop.logins.servers import fetch
from tests.support.ports import free_port

DIRECTORY = Path(__file__).with_name("provider")


class IdentityProvider:
    """A running provider."""

    def __init__(self, port):
        self.issuer = f"http://127.0.0.1:{port}"

    def token(self, scopes, **parameters):
        """Return an access token of the client `service`. `scopes` are given without a prefix."""
        form = {
            "grant_type": "client_credentials",
            "client_id": "service",
            "client_secret": "secret",
            "scope": " ".join(f"rabbitmq.{scope}" for scope in scopes.split()),
        }
        body = urlencode(form | parameters).encode()
        status, response = fetch(Request(f"{self.issuer}/token", body))
        assert status == 200
        return response["access_token"]

    def save_public_key(self, file):
        """Write the signing key to a PEM file, and return its id."""
        (entry,) = fetch(Request(f"{self.issuer}/jwks"))[1]["keys"]
        key = jwt.PyJWK(entry).key
        file.write_bytes(key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        return entry["kid"]


@contextmanager
def identity_provider(web_ui_url="http://127.0.0.1/"):
    """Install the provider if necessary, and run it on a free loopback port."""
    if not (DIRECTORY / "node_modules").exists():
        subprocess.run(["npm", "ci", "--no-audit", "--no-fund"], cwd=DIRECTORY, check=True)
    port = free_port()
    command = ["node", "provider.js", str(port), web_ui_url]
    with subprocess.Popen(command, cwd=DIRECTORY, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "listening\n" in process.stdout, "the provider did not start"
            yield IdentityProvider(port)
        finally:
            process.kill()
