"""A TCP proxy that interrupts the connections of a link."""

import select
import socket
import threading
from contextlib import suppress

POLL_S = 0.1


class Proxy:
    """Forwards connections from `uri` to a broker, using two threads for each connection."""

    def __init__(self, target):
        self._target = (target.host, target.port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._sockets = []
        self._is_closed = False
        self.uri = target.at(*self._listener.getsockname()).uri()
        #: If false, new connections are closed at once.
        self.is_accepting = True
        #: If true, all data from the broker is discarded.
        self.drops_replies = False
        #: Called with data from the broker, which is held back until the call returns.
        self.on_reply = lambda data: None
        threading.Thread(target=self._listen, daemon=True).start()

    def cut(self, *, accept_again=True):
        """Close all connections, without an AMQP close."""
        self.is_accepting = accept_again
        sockets, self._sockets = self._sockets, []
        for each in sockets:
            with suppress(OSError), each:
                each.shutdown(socket.SHUT_RDWR)
        self.drops_replies = False

    def close(self):
        self._is_closed = True
        self.cut(accept_again=False)

    def _listen(self):
        with self._listener:
            while not self._is_closed:
                if select.select([self._listener], [], [], POLL_S)[0]:
                    self._connect(self._listener.accept()[0])

    def _connect(self, client):
        server = socket.socket()
        if not self.is_accepting or server.connect_ex(self._target) != 0:
            client.close()
            server.close()
            return
        self._sockets += [client, server]
        for each in (client, server):
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for arguments in ((client, server, False), (server, client, True)):
            threading.Thread(target=self._forward, args=arguments, daemon=True).start()

    def _forward(self, source, destination, is_reply):
        with suppress(OSError):
            while data := source.recv(65536):
                if is_reply:
                    self.on_reply(data)
                if not (is_reply and self.drops_replies):
                    destination.sendall(data)
            destination.shutdown(socket.SHUT_WR)
