"""An identity provider for tests: it signs tokens, and can serve its keys on a loopback port."""

import json
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

from amqbroker.auth.tokens import OAUTH
from amqbroker.config.model import OAuth
from amqbroker.server.oauth.backend import TokenAuthenticator
from amqbroker.server.oauth.keys import SigningKeys
from amqbroker.server.oauth.provider import DISCOVERY_PATH, Provider

EVERYTHING = "configure:*/* write:*/*/* read:*/*/*"
# The `management` section of a broker that needs the HTTP API but no metrics.
API_ONLY = {"listeners": ["127.0.0.1:0"], "metrics_listeners": []}


def signer(key, algorithm):
    """Return a private key in the form that every supported PyJWT signs with."""
    return jwt.PyJWK(jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True), algorithm)


class Issuer:
    """Signs tokens for the audience `rabbitmq` with its newest key."""

    def __init__(self, clock=time.time):
        self.url = "https://id.test"
        self.clock = clock
        self.key_count = 0
        # The responses that replace the usual ones while serving, as (status, body) by path.
        self.overrides = {}
        self.requested_paths = []
        self.rotate_key()

    def rotate_key(self):
        self.key_count += 1
        self.key = ec.generate_private_key(ec.SECP256R1())

    def public_keys(self):
        entry = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
        return [entry | {"kid": f"key-{self.key_count}"}]

    def settings(self, **changes):
        return {"issuer": self.url, "resource_server_id": "rabbitmq", **changes}

    def claims(self, scopes=EVERYTHING, lifetime_s=3600, **changes):
        """Return valid claims for the user `svc`.

        Keyword arguments override claims, and a value of None removes the claim.
        """
        claims = {
            "iss": self.url,
            "aud": "rabbitmq",
            "sub": "svc",
            "exp": self.clock() + lifetime_s,
            "scope": " ".join(f"rabbitmq.{scope}" for scope in scopes.split()),
        }
        return {name: value for name, value in (claims | changes).items() if value is not None}

    def token(self, *arguments, **changes):
        claims = self.claims(*arguments, **changes)
        return jwt.encode(
            claims, signer(self.key, "ES256"), "ES256", {"kid": f"key-{self.key_count}"}
        )

    def trust_on(self, broker):
        """Make an in-memory broker accept this issuer's tokens."""
        settings = OAuth(**self.settings())
        provider = Provider(settings, self.clock)
        provider.keys = SigningKeys(self.public_keys())
        broker.authenticators.add(OAUTH, TokenAuthenticator(settings, provider, broker.wall_ms))

    def metadata(self):
        names = ("jwks_uri", "authorization_endpoint", "token_endpoint")
        return {"issuer": self.url, **{name: f"{self.url}/{name}" for name in names}}

    @contextmanager
    def serving(self, tls=None):
        """Serve the discovery document and the keys, over HTTPS if given an SSL context."""
        with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
            server.issuer = self
            if tls is not None:
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            self.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
            thread = threading.Thread(target=server.serve_forever, args=(0.01,))
            thread.start()
            try:
                yield self
            finally:
                server.shutdown()
                thread.join()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        issuer = self.server.issuer
        issuer.requested_paths.append(self.path)
        usual = issuer.metadata() if self.path == DISCOVERY_PATH else {"keys": issuer.public_keys()}
        status, body = issuer.overrides.get(self.path, (200, json.dumps(usual)))
        self.send_response(status)
        self.send_header("Location", "/moved")
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass
