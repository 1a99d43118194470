# Every amqbroker setting, with its default. The file is optional, and needs to contain only the settings that you change.
#
#   amqbroker --config amqbroker.yaml          starts the broker with this file
#   amqbroker check-config amqbroker.yaml      lists every error in the file, with line numbers
#   amqbroker ctl reload                       reloads the file, like SIGHUP, and lists the changes that need a restart
#
# Environment variables override the file, and command-line options override both. Variables are named
# AMQBROKER_<SECTION>_<KEY>, or AMQBROKER_<KEY> for top-level keys: AMQBROKER_LIMITS_HEARTBEAT_S=30,
# AMQBROKER_DATA_DIR=/srv/amqbroker. Lists are comma-separated (AMQBROKER_LISTENERS=0.0.0.0:5672,[::]:5672) or YAML
# (AMQBROKER_LOOPBACK_USERS='[]'). Users, vhosts and extra properties are YAML (AMQBROKER_VHOSTS='[{name: /}, {name: test}]').
# Unknown AMQBROKER_ variables are logged. AMQBROKER_DEFAULT_<SECTION>_<KEY> changes only the default, so the file overrides it.
#
# Sizes are in bytes, or have a unit: k, M, G, kB, MB, GB (powers of 1000), Ki, Mi, Gi, KiB, MiB, GiB (powers of 1024).
# Paths may start with ~. Relative paths are resolved from the broker's working directory.
# A list or section without entries is empty. YAML anchors and merge keys (<<) are supported. Top-level keys that start with x-
# are ignored, so you can define anchors there.

# AMQP listeners, as host:port or [ipv6]:port. The default port is 5672, and port 0 picks a free port. For all interfaces, use
# ["0.0.0.0:5672", "[::]:5672"]. Listeners offer PLAIN and AMQPLAIN authentication unless you choose the mechanisms: {address:
# "127.0.0.1:5672", mechanisms: [PLAIN]}. Behind a load balancer that sends the PROXY protocol, list the balancer's addresses or
# networks: {address: "0.0.0.0:5672", proxy_protocol: [10.0.0.0/24]}. That setting requires the extra amqbroker[proxy].
listeners:
  - "127.0.0.1:5672"

# AMQP listeners with TLS, in the same format. The default port is 5671. Requires tls.certificate.
tls_listeners: []

# Settings for all TLS listeners. Files are in PEM format. Changed files are loaded automatically, for new connections. If a new
# file is invalid, the broker logs an error and keeps the old one.
tls:
  # The broker's certificate, followed by the intermediate certificates.
  certificate: ""
  # The private key. If empty, it is read from the certificate file.
  key: ""
  # The password of the private key, if it is encrypted.
  key_password: ""
  # Whether clients must present a certificate: none (not requested), optional (verified if presented) or required.
  client_certificates: none
  # The CAs that are trusted to sign client certificates.
  ca_certificates: ""
  # Default authentication mechanisms for TLS listeners. EXTERNAL takes the user name from the client certificate and needs no
  # password. It is offered only to clients that present a certificate, because some clients always choose it.
  mechanisms: [PLAIN, AMQPLAIN]
  # The certificate field that holds the user name: common_name (the last one), all_common_names (as in RabbitMQ: Users,ann),
  # distinguished_name (as in RabbitMQ: CN=ann,O=Firm), or the first subject alternative name of type dns, email or uri.
  certificate_name: common_name
  # The minimum TLS version: 1.2 or 1.3.
  version_min: "1.2"
  # TLS 1.2 ciphers as an OpenSSL cipher list, such as ECDHE+AESGCM. If empty, Python's defaults apply.
  ciphers: ""
  # Maximum number of intermediate CAs between a client's certificate and the root CA.
  intermediates_max: 100
  # Whether to use ca_certificates as RabbitMQ does: a client's chain must lead to a root CA in that file, and the file supplies
  # the broker's own chain if `certificate` has none. If false, every certificate in the file is trusted, even without its root.
  complete_chains: false

# The directory for messages and definitions. If empty, the broker uses /var/lib/amqbroker if it exists and is writable,
# otherwise $XDG_STATE_HOME/amqbroker, otherwise ~/.local/state/amqbroker.
data_dir: ""

# Virtual hosts. If the list is empty, a new data directory gets the one in first_start. Listed virtual hosts are reset to these
# settings at every start. Removing one from the list does not delete it or its queues. In a cluster, only edits apply, as for users.
# description and tags are informational. default_queue_type (classic, quorum or stream) applies to queues declared without a type.
# For the max_ limits, 0 means unlimited. Rates are per second and per node.
#
#   vhosts:
#     - name: /
#       description: ""
#       tags: []
#       default_queue_type: classic
#       max_connections: 0
#       max_queues: 0
#       max_publish_rate: 0
#       max_publish_byte_rate: 0
vhosts: []

# The default_queue_type of every virtual host that is listed above, or created, without one.
default_queue_type: classic

# Users. If the list is empty, a new data directory gets the user in first_start, unless definitions.file is set. Listed users
# are reset to these settings at every start, and removing one from the list deletes it. Users added at run time (amqbroker ctl
# add_user) are stored in the data directory. A cluster resets nothing: each edit of the list, including a removal, applies once
# (docs/reference/LOGINS.md).
#
# Give each user a password, a password_hash, or neither for certificate-only login. A hash is either argon2id (amqbroker ctl
# hash_password) or in the format of RabbitMQ's definitions (base64 of a four-byte salt and the SHA-256, SHA-512 or MD5 of salt
# and password, or the PBKDF2 hash of RabbitMQ 4.4).
# permissions has three regular expressions per virtual host, matched against queue and exchange names: configure (declare,
# delete), write (publish, bind to) and read (consume, bind from). A missing expression or virtual host denies access.
# topic_permissions has two per topic exchange, matched against routing keys (write) and binding keys (read). {username} and
# {vhost} are expanded.
# For the max_ limits, 0 means unlimited. max_channels covers all of the user's connections. Rates are per second and per node.
#
#   users:
#     - name: app
#       password: "change me"
#       password_hash: null
#       tags: [administrator]
#       permissions:
#         /:
#           configure: ".*"
#           write: ".*"
#           read: ".*"
#       topic_permissions:
#         /:
#           amq.topic:
#             write: "^{username}\\."
#             read: ".*"
#       max_connections: 0
#       max_channels: 0
#       max_publish_rate: 0
#       max_publish_byte_rate: 0
users: []

# The user (if users is empty) and virtual host (if vhosts is empty) to create in a new data directory, and the user's
# permissions on that virtual host. Ignored on later starts, and if definitions.file is set. Also set by the variables of
# RabbitMQ's container image: RABBITMQ_DEFAULT_USER, RABBITMQ_DEFAULT_PASS, RABBITMQ_DEFAULT_VHOST.
first_start:
  # The user's name.
  user: guest
  # The user's password.
  password: guest
  # The name of the virtual host.
  vhost: /
  # The user's tags.
  tags: [administrator]
  permissions:
    # A regular expression for the queues and exchanges that the user may declare and delete.
    configure: ".*"
    # The same for publishing and binding to them.
    write: ".*"
    # The same for consuming and binding from them.
    read: ".*"

# Users who can log in only from localhost. RABBITMQ_DEFAULT_USER=guest changes the default to an empty list.
loopback_users: [guest]

# The back ends that check logins. All nodes of a cluster need the same settings.
auth:
  # Whether the users that the broker stores can log in. If false, only the users of the two back ends below can.
  internal_users: true
  # Who may bind to amq.rabbitmq.event, whose events describe all users and virtual hosts. With "permitted", any user with the read
  # permission for that exchange may, as with RabbitMQ's plugin.
  event_readers: administrators
  # An HTTP service that speaks the protocol of rabbitmq_auth_backend_http. It handles every user name that is not an internal user.
  http:
    # The URL that checks a password. It requires vhost_path and resource_path.
    user_path: ""
    # The URL that checks access to a virtual host.
    vhost_path: ""
    # The URL that checks access to a queue or exchange.
    resource_path: ""
    # The URL that checks routing keys on topic exchanges. If empty, all routing keys are allowed.
    topic_path: ""
    # post or get. With get, passwords are part of the URL, and may appear in the service's access log.
    method: post
    # Seconds to wait for a response. If none arrives, access is refused.
    timeout_s: 5
    # Seconds for which an "allow" is cached. A "deny" is cached for at most 5 seconds, and a failure is not cached. With
    # 0, every login is sent to the service, and permissions are cached for one second.
    cache_s: 60
    # Whether to send empty passwords to the service. A service that binds to an LDAP directory may accept them for any user.
    allow_empty_passwords: false
    # The CAs that are trusted to sign the service's certificate. If empty, the system's CAs are used.
    ca_certificates: ""
  # An OAuth 2 or OpenID Connect provider, whose access tokens are accepted as passwords. Requires the extra amqbroker[oauth].
  oauth:
    # The provider's URL, exactly as in the iss claim of its tokens.
    issuer: ""
    # Other accepted values of the iss claim.
    additional_issuers: []
    # Whether the iss claim is checked. Keep it true if the provider signs the tokens of several tenants with the same keys.
    verify_iss: true
    # The name of this broker in the aud claim of a token. If empty, tokens are not accepted.
    resource_server_id: ""
    # Other accepted values of the aud claim. They do not change the prefix of the scopes.
    additional_audiences: []
    # Whether the aud claim is checked. If false, a token that is meant for another service is accepted, with its scopes.
    verify_aud: true
    # The URL of the provider's discovery document. If empty, it is ISSUER/.well-known/openid-configuration.
    discovery_url: ""
    # The URL of a JSON Web Key Set. It can be combined with jwks_file and signing_keys. If none of the three is set, the
    # discovery document provides the URL.
    jwks_uri: ""
    # A file with a JSON Web Key Set.
    jwks_file: ""
    # PEM files with one public key or certificate each, by key id (kid): {key-1: /etc/amqbroker/key-1.pem}.
    signing_keys: {}
    # The id of the key that verifies tokens without a key id. If empty, any key can.
    default_key: ""
    # The accepted signing algorithms. If empty, all are: RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512, EdDSA.
    algorithms: []
    # The forward proxy for requests to the provider, as http://USER:PASSWORD@HOST:PORT. If empty, the broker tries the proxy
    # that the variables HTTPS_PROXY and NO_PROXY select, and then a direct connection.
    proxy: ""
    # The prefix of the scopes that are meant for this broker. null means resource_server_id and a dot.
    scope_prefix: null
    # Names in a token that stand for lists of scopes: {operator: ["rabbitmq.tag:monitoring", "rabbitmq.read:*/*"]}.
    scope_aliases: {}
    # The claims that contain scopes or aliases in addition to the scope claim, as dotted paths: [realm_access.roles].
    additional_scopes_key: []
    # The claims to take the user name from, in order. If the token has none of them, sub and then client_id are used.
    preferred_username_claims: []
    # The id of a public client that is registered for the web UI. If set, the login page offers single sign-on.
    client_id: ""
    # The scopes that the web UI requests.
    client_scopes: [openid, profile]
    # The CAs that are trusted to sign the provider's certificate. If empty, the system's CAs are used.
    ca_certificates: ""

limits:
  # Maximum frame size offered to clients, in bytes. At least 4096.
  frame_max: 131072
  # Maximum number of channels per connection. 0 means 65535.
  channel_max: 2047
  # Heartbeat timeout offered to clients, in seconds. 0 disables heartbeats.
  heartbeat_s: 60
  # Maximum time from connecting to connection.open, in seconds.
  handshake_timeout_s: 10
  # Maximum size of a message body. At most 512 MiB.
  message_size_bytes_max: 128MiB
  # Maximum number of client connections. 0 means no limit.
  connections_max: 0
  # The prefetch limit of each consumer, in messages, unless its channel sets one. A reload affects new channels. 0 means no limit.
  default_prefetch: 0
  # Time allowed for acknowledging a delivery, in milliseconds. 0 means no limit. Overridden by the x-consumer-timeout argument
  # of a consumer or queue, and by the consumer-timeout policy key.
  consumer_timeout_ms: 0
  # The same for quorum queues only, as in RabbitMQ 4.3. It applies while consumer_timeout_ms is 0.
  quorum_consumer_timeout_ms: 0
  # Action on a consumer timeout. cancel: requeue the overdue messages and cancel the consumer. close: close the channel with
  # PRECONDITION_FAILED (406) and requeue all its messages, as RabbitMQ does. Dramatiq's .DQ queues always get close, and amqplib
  # does if its channel has no consumer 10 seconds after the cancel.
  consumer_timeout_action: cancel
  # Size of each connection's send buffer. While it is full, the connection's consumers receive no more messages.
  outbox_bytes_max: 256KiB
  # Size of the buffer for a connection that exceeds a publish rate limit. When it is full, the broker stops reading from the
  # connection. The total for all connections is capped at one eighth of memory.high_watermark.
  publish_buffer_bytes_max: 32MiB
  # Close a connection that reads none of its pending data for this many seconds, even if it sends heartbeats, and requeue its
  # messages. 0 means no limit.
  send_timeout_s: 30

store:
  # Size at which the journal rolls over to a new file.
  journal_file_size_bytes: 64MiB
  # Maximum delay before an acknowledgement is written to disk, in milliseconds. A crash within this window redelivers the
  # message.
  settle_delay_ms: 50
  # Maximum size of pending journal writes. Above it, the broker stops reading from publishers until the disk catches up.
  journal_pending_bytes_max: 64MiB
  # How small journal writes are performed. direct: on the main thread, as long as the disk syncs within 0.3 ms. This saves two
  # thread switches, but a disk stall blocks the whole broker. thread: always on a separate thread, so that a stall affects only
  # clients that publish, acknowledge or declare. With direct, larger writes also use the main thread while they take less than
  # 5 ms and no other client is active: on a cluster node that only mirrors queues, or while one publisher fills a long queue.
  small_writes: direct
  # Maximum rate at which the broker reads its own files in the background to find disk damage, in bytes per second. Passes over
  # all files start 100 times as far apart as they take, but between 4 seconds and a day. 0 turns verification off.
  verify_bytes_per_second: 1MiB

# Encryption of the data directory and its backups. Set at most one source of keys. A key is 64
# hexadecimal digits (openssl rand -hex 32). The first key encrypts, and all keys decrypt. A reload reads the keys again. To
# encrypt an existing data directory, use `amqbroker journal convert --in-place`.
encryption:
  # The keys themselves, separated by commas. Usually set with the variable AMQBROKER_ENCRYPTION_KEYS.
  keys: ""
  # A file with one key per line. It must be outside the data directory. `amqbroker keys` creates and changes it.
  key_file: ""
  # A command that prints the keys within 30 seconds. It runs without a shell.
  key_command: ""
  # allow, warn or refuse: what to do if no source of keys is set. Use refuse to require encryption. allow becomes warn if the
  # variable of a source is set but empty, or if this section lists only one or two of the sources and leaves them empty.
  plaintext: allow
  # repair, stop or skip. Damaged data may have been tampered with, so with stop it stops the start or its queue. With repair, a
  # cluster node starts and is repaired from the other replicas, and a single broker stops. Use skip, temporarily, to continue
  # without that data, as an unencrypted broker does.
  on_damage: repair

memory:
  # Memory usage at which the memory alarm blocks publishers (connection.blocked, "low on memory"). Either a size, such as
  # 512MiB, or a fraction of RAM, such as 0.4 or 40%. In a container or systemd unit with a memory limit, the fraction refers to
  # that limit. The default is at least 64 MiB, because an empty broker takes most of that. Mapped files do not count.
  high_watermark: 0.4
  # Total memory for queued messages. Above it, messages are paged to disk, starting with the tails of the longest queues. The
  # value is capped at half of high_watermark, with a log entry, so that paging starts well before publishers are blocked.
  queue_bytes_max: 128MiB

disk:
  # Free space in the data directory below which the disk alarm blocks publishers ("low on disk"). Consumers keep running.
  # Either a size or a fraction of RAM (not of the disk): 1.0 equals the machine's memory. 0 disables the limit, but a full disk
  # always blocks publishers.
  free_limit: 50MB

dead_letters:
  # How to treat an x-death header sent by a publisher. believed (as in RabbitMQ 3.13): extend it, so that a consumer can
  # republish a dead letter and keep its counts. ignored (as in RabbitMQ 4): start a new history at the next dead-lettering, so
  # that publishers cannot forge one.
  published_history: believed

# Server properties sent to connecting clients. Celery and kombu adapt their behaviour to product and version.
server_properties:
  # The product name that clients see.
  product: RabbitMQ
  # The version that clients see.
  version: "3.13.7"
  # The cluster name that clients see. In a cluster, cluster.name replaces the default.
  cluster_name: amqbroker
  # Additional properties, as a mapping of names to strings.
  extra: {}

# Definitions (users, virtual hosts, permissions, policies, queues and so on) to import at every start, as JSON or YAML in the format of
# `rabbitmqctl export_definitions` and `amqbroker ctl export_definitions`. The import overwrites later changes to its entries,
# except that existing queues and exchanges are left unchanged. A cluster imports the file only when it is created.
# On a single broker, the password, tags, permissions and limits that `users` states take precedence over the file.
definitions:
  # Path of the file, or of a directory whose files are imported in the order of their names. If empty, nothing is imported.
  file: ""
  # Whether to import the file's shovels and federation upstreams, which start at once. Existing links are kept in either case.
  import_links: true
  # Whether a single broker skips the import if the definitions are those that it last imported, so that later changes stay.
  skip_if_unchanged: false
  # Whether the file's policies apply to the same queue types as in RabbitMQ, even if it has no rabbit_version.
  from_rabbitmq: false

# Clustering (docs/CLUSTER.md). Each node has its own settings and its own data directory.
# A reload applies the secrets, tls and zookeeper to new connections. Turning tls on or off needs a restart.
cluster:
  # The cluster name, identical on all nodes. It may contain letters, digits, "-", "_" and ".". If empty, clustering is off.
  name: ""
  # A unique name for this node. It need not match the host name.
  node: ""
  # This node's availability zone or rack. The replicas of a queue are placed in different zones. Set it on all nodes or on none.
  zone: ""
  # The only node that may create the cluster. Name a single broker that grows into a cluster, so that the new nodes wait for its
  # data. If empty, any node may.
  founder: ""
  # Whether the data directory may be blank after a reboot. The node then rejoins and copies its replicas, although it was set
  # up by `amqbroker cluster install`. It never creates a new cluster.
  ephemeral_disk: false
  # Number of replicas of a durable classic queue, unless a policy sets ha-mode. A smaller cluster keeps one on each node.
  copies: 3
  # Maximum rate at which this node copies replicas that move to other nodes. Replicas that a queue lacks are copied at full speed.
  # A reload applies it at once.
  rebalance_bytes_per_second: 33554432
  # How long an unreachable node's clients keep their messages, consumers and non-durable queues. Other clients take over 6 seconds later.
  # The controller's value applies to all nodes, and a reload applies it at once.
  absence_timeout_s: 30
  # After an outage of three or more nodes, how long a node waits for a second one that was in sync before it continues with its
  # own data, which a faulty disk may have left out of date. 0 waits without limit, until `amqbroker ctl take_over`.
  witness_timeout_s: 0
  # Whether confirms stop waiting for a node that is much slower than the others. Set it to false on all nodes to keep a
  # distant node in sync.
  demote_lagging_nodes: true
  # Listener for other nodes, as host:port. The default port is 25672.
  bind: "127.0.0.1:25672"
  # Address advertised to other nodes, if it differs from bind. Required if bind is 0.0.0.0.
  address: ""
  # Shared secret that nodes need in order to join, at least 16 characters long. It may be empty if nodes use certificates.
  secret: ""
  # A second accepted secret, for use while the secret is being changed (docs/reference/MANUAL_SETUP.md#changing-the-secret).
  previous_secret: ""
  # Mutual TLS between nodes, enabled by setting certificate. Any certificate signed by a CA in ca_certificates is accepted.
  # Files are in PEM format.
  tls:
    # This node's certificate.
    certificate: ""
    # The private key. If empty, it is read from the certificate file.
    key: ""
    # The password of the private key, if it is encrypted.
    key_password: ""
    # The CAs that are trusted to sign the certificates of nodes.
    ca_certificates: ""
  # ZooKeeper stores the cluster's membership. Clusters with different names can share one ensemble.
  zookeeper:
    # All servers, each as host:port. The default port is 2181.
    hosts: []
    # A ZooKeeper user dedicated to this cluster. If empty, any ZooKeeper client can read and change the cluster's data. To add
    # a user to a running cluster, set it on every node and do a rolling restart.
    user: ""
    # The user's password.
    password: ""
    # TLS to ZooKeeper, with the same keys as cluster.tls. It is enabled by setting ca_certificates, and trusts only those CAs.
    # Set certificate to present a client certificate.
    tls: {}

# The web UI, the RabbitMQ-compatible HTTP API and Prometheus metrics (docs/MONITORING.md). An empty list disables a listener.
# If an address is in use, the broker logs a warning and starts without it.
management:
  # Listeners for the web UI and the HTTP API, as host:port. The default port is 15672.
  listeners:
    - "127.0.0.1:15672"
  # Listeners for the web UI and the HTTP API over HTTPS.
  tls_listeners: []
  # The settings in which HTTPS differs from the tls section.
  tls:
    # A certificate for HTTPS. If empty, the certificate and key of the tls section are used.
    certificate: ""
    # The private key. If empty, it is read from the certificate file.
    key: ""
    # The password of the private key, if it is encrypted.
    key_password: ""
    # Whether clients must present a certificate: inherit (as tls.client_certificates), none, optional or required.
    client_certificates: inherit
    # The CAs that are trusted to sign client certificates. If empty, tls.ca_certificates is used.
    ca_certificates: ""
  # Whether the HTTP API and the web UI accept a user name and password. If false, they accept only OAuth 2 bearer tokens.
  basic_auth: true
  # Listeners for Prometheus metrics and health checks, without authentication. The default port is 15692.
  metrics_listeners:
    - "127.0.0.1:15692"
  # Whether /metrics has a series for each queue, channel and connection instead of the totals, as /metrics/per-object does.
  metrics_per_object: false

# `amqbroker ctl --remote`, over mutual TLS (docs/CTL.md). An operator has full control of the node and its cluster.
control:
  # Addresses to listen on. The default port is 25673. If empty, ctl works only on the node's machine.
  listeners: []
  tls:
    # PEM file with this node's certificate, which must name the host that operators connect to.
    certificate: ""
    # PEM file with the private key. If empty, the key is read from the certificate file.
    key: ""
    # Password of an encrypted key.
    key_password: ""
    # PEM file with the CAs that issue the operators' certificates.
    ca_certificates: ""
  # Directory with a file NAME.pem for each operator. Only the certificates in these files are admitted. Adding or deleting a
  # file takes effect with the next request.
  operators: ""

# Shovels and federation.
links:
  # The networks to which links may connect if a policymaker created them, each with an optional port: "10.1.0.0/16:5671",
  # "[fd00::/8]:5671" or "10.2.0.7". Host names in URIs are resolved before the check. Administrators may name any host.
  allowed: []
  # Pause all shovels and upstreams at startup, until `amqbroker ctl resume_link`. Use this to try a disk snapshot. Not for cluster nodes.
  pause_at_start: false

# OpenTelemetry spans for messages that have a sampled traceparent header (docs/reference/TRACING.md). Needs the extra "tracing".
tracing:
  # The URL of an OTLP/HTTP receiver, such as http://localhost:4318. If empty, tracing is off.
  endpoint: ""
  # The number of messages that this node traces per second.
  messages_per_second_max: 200

# The charts and the event log, which each node keeps in its data directory.
history:
  # Number of days for which charts are kept.
  chart_days: 7
  # Maximum disk space for charts. If it is too small for one value per busy queue and minute, the values cover longer intervals.
  # 0 stores no charts.
  chart_bytes_max: 128MiB
  # Number of days for which events are kept.
  event_days: 30
  # Maximum disk space for events. Half of it is for routine events, such as declarations. 0 turns the event log off.
  # Less than 8KiB is too little for any event.
  event_bytes_max: 32MiB

# Logs go to standard error.
log:
  # debug, info, warning or error.
  level: info
  # text (one line per event) or json (one JSON object per event).
  format: text
