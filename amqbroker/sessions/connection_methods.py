"""Handlers for the protocol header and the connection.* methods.

Source: RabbitMQ's `rabbit_reader` (`handle_method0`), `rabbit_access_control`.
"""

from typing import TYPE_CHECKING, Final

from pamqp.base import Frame

from amqbroker.auth.backends import INTERNAL_USERS_OFF
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.sasl import EXTERNAL, Credentials, read_response
from amqbroker.auth.tokens import TOKEN_CARRIER_BYTES_MAX
from amqbroker.auth.users import INTERNAL, NO_LIMIT, User, is_loopback
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import AmqpError, not_allowed
from amqbroker.runtime import log
from amqbroker.sessions.access import token_renewal
from amqbroker.sessions.deadlines import (
    stop_timers,
    watch_expiry,
)
from amqbroker.sessions.flow.read_ahead import has_orphaned_backlog
from amqbroker.sessions.heartbeat import Heartbeat
from amqbroker.sessions.monitoring import events, problems
from amqbroker.text.redaction import without_url_passwords
from amqbroker.wire import frames, handshake, shared_frames
from amqbroker.wire import methods as m
from amqbroker.wire.tables import decode_table

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client

# RabbitMQ's placeholder for a client address that it does not know.
UNKNOWN_HOST: Final = "unknown"
# The payload limit when no frame size limit was negotiated. Each body is sent as one frame.
UNLIMITED_PAYLOAD: Final = 0x7FFFFFFF


def receive_header(client: Client, data: bytes) -> bytes:
    """Consume the protocol header and return the bytes that follow it."""
    verdict = client.handshake.receive_header(data)
    if verdict.verdict == handshake.ACCEPTED:
        if client.broker.authenticators.accepts_tokens():
            # A token may not fit into the 4096 bytes that a frame may have before tune-ok.
            client.parser.limit_frames(TOKEN_CARRIER_BYTES_MAX)
        client.send_bytes(client.handshake.encoded_start(cluster_name(client.broker)))
        return verdict.rest
    if verdict.verdict == handshake.REFUSED:
        client.close_log.write_refusal(client, verdict.diagnosis)
        # Other protocols come from health checks and scanners.
        if data.startswith(handshake.TLS_HANDSHAKE):
            problems.record_refusal(client, "", verdict.diagnosis)
        client.send_bytes(verdict.reply)
        client.finish()
    return b""


def handle(client: Client, frame: Frame) -> None:
    """Execute a method on channel 0. Raises 504 if it is not valid in the current state."""
    if isinstance(frame, m.ConnectionStartOk):
        _handle_start_ok(client, frame)
    elif isinstance(frame, m.ConnectionTuneOk):
        _handle_tune_ok(client, frame)
    elif isinstance(frame, m.ConnectionOpen):
        _handle_open(client, frame)
    elif isinstance(frame, m.ConnectionCloseOk) and client.is_closing():
        client.finish()
    elif client.handshake.state != handshake.RUNNING:
        raise client.handshake.out_of_order(frame)
    elif isinstance(frame, m.ConnectionClose):
        client.closed_by_peer(frame.reply_code or 0, frame.reply_text)
    elif isinstance(frame, m.ConnectionUpdateSecret) and not client.is_closing():
        token_renewal.update_secret(client, handshake.long_string_bytes(frame.new_secret))
    elif not client.is_closing():
        raise client.handshake.out_of_order(frame)


def _handle_start_ok(client: Client, frame: Frame) -> None:
    client.hello = client.handshake.start_ok_received(frame)
    mechanism = client.hello.mechanism
    if mechanism == EXTERNAL:
        _log_in_by_certificate(client)
        return
    credentials = read_response(mechanism, client.hello.response, decode_table)
    credentials.host = _host_for_access_control(client)
    if client.broker.authenticators.is_token_login(credentials):
        # Many clients send their default name, `guest`, along with a token.
        credentials.user = ""
    _check_credentials(client, credentials)


def _check_credentials(client: Client, credentials: Credentials) -> None:
    """Accept a login that is cached, or else start its check."""
    authenticators = client.broker.authenticators
    # Skip the login cache if a loopback-only user connects from another host. A fast refusal would
    # otherwise reveal that the password was correct.
    if client.broker.users.may_connect_from(credentials.user, credentials.host):
        user = authenticators.cached_user(credentials)
        if user is not None:
            _accept_login(client, user)
            return
    client.login.pending = credentials
    check = authenticators.create_check(credentials, client.id)
    authenticators.pending_checks.add(client.host, credentials.user, check)


def _host_for_access_control(client: Client) -> str:
    """Return the client's address, unless a client behind a load balancer would appear local.

    A loopback address in a PROXY protocol header refers to the load balancer's machine. A header
    without addresses leaves the socket's address, which is loopback if the balancer runs here.
    """
    return UNKNOWN_HOST if client.login.load_balancer and is_loopback(client.host) else client.host


def _log_in_by_certificate(client: Client) -> None:
    """Log in with SASL EXTERNAL, taking the user name from the verified client certificate."""
    assert client.tls is not None
    assert client.tls.has_certificate
    credentials = Credentials(client.tls.user, b"", _host_for_access_control(client))
    credentials.is_certified = True
    client.login.expires_at = client.broker.now + client.tls.valid_s
    users, authenticators = client.broker.users, client.broker.authenticators
    user = authenticators.internal_login_user(credentials.user)
    if not credentials.user:
        _refuse_login(client, credentials, "the client's certificate contains no user name")
    elif not users.may_connect_from(credentials.user, credentials.host):
        _refuse_login(client, credentials, _loopback_only_error(credentials.user))
    elif user is not None:
        _accept_login(client, user)
    elif authenticators.backend_name_for(credentials) != INTERNAL:
        _check_credentials(client, credentials)
    elif users.get(credentials.user) is not None:
        _refuse_login(client, credentials, f"user '{credentials.user}' - {INTERNAL_USERS_OFF}")
    else:
        _refuse_login(client, credentials, f"user '{credentials.user}' does not exist")


def _loopback_only_error(user: str) -> str:
    return f"user '{user}' can only connect from this host (loopback)"


def password_checked(client: Client, check: PasswordCheck, passed: bool) -> None:
    """Continue a login or a token renewal with the result of its check."""
    credentials = client.login.pending
    client.login.pending = None
    if credentials is None or client.is_closing():
        return
    may_connect = client.broker.users.may_connect_from(credentials.user, credentials.host)
    if check.request is not None and not (passed and may_connect):
        # An external refusal also costs one hash, so that timing does not reveal which names belong
        # to internal users. The hash waits its turn like any other.
        client.login.pending = credentials
        check.request = None
        client.broker.authenticators.pending_checks.add(client.host, credentials.user, check)
        return
    if client.handshake.state == handshake.RUNNING:
        token_renewal.secret_checked(client, credentials, check, passed)
    elif not may_connect:
        _refuse_login(client, credentials, _loopback_only_error(credentials.user))
    else:
        _complete_login(client, credentials, check, passed)
    client.pending_commands.execute()


def _complete_login(
    client: Client, credentials: Credentials, check: PasswordCheck, passed: bool
) -> None:
    user = client.broker.authenticators.complete(credentials, check) if passed else None
    if user is not None:
        _accept_login(client, user)
    else:
        _refuse_login(client, credentials, f"user '{credentials.user}' - {check.refusal}")


def _accept_login(client: Client, user: User) -> None:
    # The name in a token is known only now.
    host = _host_for_access_control(client)
    if not client.broker.users.may_connect_from(user.name, host):
        _refuse_login(client, Credentials(user.name, b"", host), _loopback_only_error(user.name))
        return
    client.user = user
    events.login(client, user.name)
    client.send(0, client.handshake.authenticated())


def _refuse_login(client: Client, credentials: Credentials, reason: str) -> None:
    """Refuse a login. The 403 error is sent only to clients that advertise support for it."""
    hello = client.hello
    assert hello is not None
    text = f"login with {hello.mechanism} refused: {reason}"
    client.close_log.write_refusal(client, text)
    problems.record_refusal(client, credentials.user, text)
    events.login(client, credentials.user, reason)
    if hello.authentication_failure_close:
        error = handshake.login_refused(hello.mechanism)
        client.send(0, m.ConnectionClose(error.code, error.reply_text, 0, 0))
    client.drop_silently()


def _handle_tune_ok(client: Client, frame: Frame) -> None:
    tuning = client.handshake.tune_ok_received(frame)
    apply_tuning(client, tuning.frame_max, tuning.channel_max, tuning.heartbeat_s)


def _handle_open(client: Client, frame: Frame) -> None:
    name = client.handshake.requested_vhost(frame)
    # This check may raise AuthorizationPending, so it must precede the change of state.
    has_access = name in client.broker.vhosts and client.user.may_access_vhost(name)
    client.handshake.open_received(frame)
    try:
        vhost = _authorize_vhost(client, name, has_access)
    except AmqpError as error:
        client.close_log.write_refusal(client, error.reply_text)
        raise
    attach(client, vhost)
    client.send(0, shared_frames.CONNECTION_OPEN_OK)
    hello = client.hello
    assert hello is not None
    name = hello.connection_name and without_url_passwords(hello.connection_name)
    balancer = client.login.load_balancer
    fields = {} if client.tls is None else {"tls": client.tls.version, "cipher": client.tls.cipher}
    client.broker.log(
        log.INFO,
        f"connection {client.name} opened: user '{client.user.name}', vhost '{vhost.name}', "
        f"client {hello.product or 'unknown'} {hello.version}".rstrip()
        + (f", name '{name}'" if name else "")
        + (f", {client.tls.version} with {client.tls.cipher}" if client.tls else "")
        + (f", through load balancer {balancer}" if balancer else ""),
        connection=client.name,
        user=client.user.name,
        vhost=vhost.name,
        **fields,
    )


def channel_limit_error(client: Client) -> str:
    """Return an error text if opening another channel would exceed a limit, otherwise "".

    Proxies are exempt, because the client's own node has already checked the limits.
    """
    if client.proxy_for:
        return ""
    if client.channel_max and len(client.channels) >= client.channel_max:
        return (
            f"number of channels opened ({len(client.channels)}) has reached "
            f"the negotiated channel_max ({client.channel_max})"
        )
    user = client.user
    total = user.channels + user.remote_channels
    if user.max_channels != NO_LIMIT and total >= user.max_channels:
        return (
            f"number of channels opened for user '{user.name}' has reached "
            f"the maximum allowed user limit of ({user.max_channels})"
        )
    return ""


def _authorize_vhost(client: Client, name: str, has_access: bool) -> VirtualHost:
    """Return the virtual host if the user may connect to it, or raise 530.

    The checks run in the same order as in RabbitMQ.
    """
    broker = client.broker
    limit = broker.config.limits.connections_max
    text = f"access to vhost '{name}' refused for user '{client.user.name}'"
    if limit and broker.open_connections >= limit:
        raise not_allowed(f"{text}: node connection limit ({limit}) is reached")
    vhost = broker.vhosts.get(name)
    if vhost is None or vhost.deletion_intents.includes_vhost:
        raise not_allowed(f"vhost {name} not found")
    total = vhost.connections + vhost.remote_connections
    if vhost.max_connections != NO_LIMIT and total >= vhost.max_connections:
        raise not_allowed(f"{text}: connection limit ({vhost.max_connections}) is reached")
    user = client.user
    total = user.connections + user.remote_connections
    if user.max_connections != NO_LIMIT and total >= user.max_connections:
        raise not_allowed(
            f"connection refused for user '{user.name}': user connection limit "
            f"({user.max_connections}) is reached"
        )
    if not has_access:
        raise not_allowed(text)
    if has_orphaned_backlog(broker, user):
        raise not_allowed(
            f"connection refused for user '{user.name}': the publish buffers are full, and "
            "messages from this user's closed connections still wait for the publish limit"
        )
    return vhost


def apply_tuning(client: Client, frame_size_max: int, channel_max: int, heartbeat_s: int) -> None:
    """Apply the limits negotiated by connection.tune."""
    client.parser.limit_frames(frame_size_max)
    client.payload_size_max = (
        frame_size_max - frames.OVERHEAD if frame_size_max else UNLIMITED_PAYLOAD
    )
    client.channel_max = channel_max
    client.heartbeat_s = heartbeat_s


def attach(client: Client, vhost: VirtualHost) -> None:
    """Attach the connection to its virtual host and start heartbeats, after connection.open."""
    client.vhost = vhost
    client.vhost_name = vhost.name
    client.byte_counters.opened_at_ms = client.broker.wall_ms()
    vhost.connections += 1
    client.user.connections += 1
    client.broker.open_connections += 1
    events.connection_created(client)
    stop_timers(client)
    watch_expiry(client)
    if client.heartbeat_s > 0:
        client.heartbeat = Heartbeat(
            client, client.broker.timers, client.heartbeat_s, client.broker.now
        )
