"""Authorization services for tests: one on a real socket, and one for in-memory nodes."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

from amqbroker.auth.decisions import DecisionCache
from amqbroker.auth.http_grants import login_query
from amqbroker.auth.sasl import Credentials
from amqbroker.server.auth.http_backend import SOURCE, HttpBackend
from tests.support.polling import WAIT_S

KINDS = ("user", "vhost", "resource", "topic")
CACHE_S = 60.0


def usual_response(kind, fields):
    """Accept a password that equals the name, and allow everything that is not named "forbidden".

    Every user has the management tag.
    """
    if kind == "user":
        return "allow management" if fields["password"] == fields["username"] else "deny"
    return "deny" if "forbidden" in fields.values() else "allow"


class HttpService(ThreadingHTTPServer):
    """A service that speaks RabbitMQ's protocol, and records (method, kind, fields) in `requests`.

    `respond` returns a body, or a (status, body) pair. A request for which `hangs` returns true
    gets its response only after `release`.
    """

    request_queue_size = 256

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests = []
        self.respond = usual_response
        self.hangs = lambda kind, fields: False
        self.hanging = threading.Semaphore(0)
        self.released = threading.Event()

    def settings(self, scheme="http", **more):
        """Return the broker's `auth.http` section for this service."""
        base = f"{scheme}://localhost:{self.server_port}"
        return {**{f"{kind}_path": f"{base}/{kind}" for kind in KINDS}, **more}

    def wait_for_hanging(self, count=1):
        """Wait until `count` more requests are hanging."""
        for _ in range(count):
            assert self.hanging.acquire(timeout=WAIT_S)

    def release(self):
        """Respond to the hanging requests, and let no further request hang."""
        self.hangs = lambda kind, fields: False
        released, self.released = self.released, threading.Event()
        released.set()

    def handle_error(self, request, client_address):
        """Ignore clients that disconnect."""


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, _, form = self.path.partition("?")
        self._respond(path, form)

    def do_POST(self):
        self._respond(self.path, self.rfile.read(int(self.headers["Content-Length"])).decode())

    def _respond(self, path, form):
        service, kind = self.server, path.lstrip("/")
        fields = dict(parse_qsl(form, keep_blank_values=True, errors="surrogateescape"))
        service.requests.append((self.command, kind, fields))
        released = service.released
        if service.hangs(kind, fields):
            service.hanging.release()
            released.wait(WAIT_S)
        response = service.respond(kind, fields)
        status, body = (200, response) if isinstance(response, str) else response
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Location", "/elsewhere")
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *arguments):
        pass


@contextmanager
def http_service(tls=None):
    """Run an `HttpService` in a thread. `tls` is an optional server context."""
    with HttpService() as service:
        if tls is not None:
            service.socket = tls.wrap_socket(
                service.socket, server_side=True, do_handshake_on_connect=False
            )
        thread = threading.Thread(target=service.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield service
        finally:
            service.release()
            service.shutdown()
            thread.join()


class ManualService:
    """The HTTP back end of an in-memory node. The test decides each query in `pending`.

    The user "ann" has logged in with the password "ann-pw".
    """

    def __init__(self, node):
        self._node = node
        self.pending = []
        self.cache = DecisionCache(
            CACHE_S, b"secret", lambda: node.now, lambda *request: self.pending.append(request)
        )
        node.node.broker.authenticators.add(SOURCE, HttpBackend(self.cache, checks_topics=True))
        query = login_query(Credentials("ann", b"ann-pw"))
        self.cache.request(self.cache.key_of(query), query)
        self.cache.allow(self.pending.pop()[1])

    def allow(self):
        """Allow the oldest pending query, and return its fields."""
        return self._decide(self.cache.allow)

    def deny(self):
        return self._decide(self.cache.deny)

    def fail(self):
        return self._decide(self.cache.fail)

    def allow_all(self):
        """Allow queries until none is pending."""
        while self.pending:
            self.allow()

    def _decide(self, record):
        query, decision = self.pending.pop(0)
        record(decision)
        self._node.run()
        return query.fields
