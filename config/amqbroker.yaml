# Every setting of amqbroker with its default. The broker needs no configuration file. Write only the settings that you change.
#
#   amqbroker --config amqbroker.yaml          starts the broker with this file
#   amqbroker check-config amqbroker.yaml      lists all mistakes in the file, with their lines
#   amqbroker ctl reload                       makes a running broker read the file again, as SIGHUP does; the answer names the
#                                              changed settings that need a restart
#
# Environment variables override the file: AMQBROKER_<SECTION>_<KEY>, or AMQBROKER_<KEY> for keys outside a section, for example
# AMQBROKER_LIMITS_HEARTBEAT_S=30 or AMQBROKER_DATA_DIR=/srv/amqbroker. Write lists with commas
# (AMQBROKER_LISTENERS=0.0.0.0:5672,[::]:5672) or as YAML (AMQBROKER_LOOPBACK_USERS='[]'), and users, vhosts and extra properties
# as YAML (AMQBROKER_VHOSTS='[{name: /}, {name: test}]'). Options of the command line override both. The log names AMQBROKER_
# variables that are not settings. AMQBROKER_DEFAULT_<SECTION>_<KEY> changes only a default, so the file overrides it.
#
# Sizes are in bytes, or have a unit: k, M, G, kB, MB, GB (powers of 1000), Ki, Mi, Gi, KiB, MiB, GiB (powers of 1024).
# Paths may begin with ~, the home folder. Relative paths start at the folder in which the broker was started.
# A list or section with nothing below it is empty. Anchors and merge keys (<<) of YAML work. Top-level keys that begin with x-
# are ignored, so you can define anchors there.

# Addresses for clients: host:port or [ipv6]:port. The default port is 5672; port 0 takes any free port.
# All interfaces: ["0.0.0.0:5672", "[::]:5672"]. A listener can have its own login mechanisms:
# {address: "127.0.0.1:5672", mechanisms: [PLAIN]}. The default is PLAIN and AMQPLAIN.
listeners:
  - "127.0.0.1:5672"

# Addresses for clients with TLS, in the same form. The default port is 5671. They need tls.certificate.
tls_listeners: []

# Settings of all TLS listeners. Files are in PEM format. A reload reads them again, and open connections continue. If a new file
# is invalid, the log says so and the old one stays in use.
tls:
  # The broker's certificate, followed by the intermediate certificates.
  certificate: ""
  # The private key. Empty: the key is in the file of the certificate.
  key: ""
  key_password: ""
  # Client certificates: none (the broker does not ask for one), optional (the broker verifies it if there is one) or required.
  client_certificates: none
  # The authorities that may sign client certificates.
  ca_certificates: ""
  # Login mechanisms of TLS listeners that have none of their own. EXTERNAL logs in the user that the client's certificate names,
  # without a password. Only clients with a certificate are offered EXTERNAL, because some clients always choose it.
  mechanisms: [PLAIN, AMQPLAIN]
  # The part of the certificate that contains the user's name: common_name, distinguished_name (in RabbitMQ's form,
  # CN=ann,O=Firm), or the first alternative name of a type: dns, email, uri.
  certificate_name: common_name
  # 1.2 or 1.3.
  version_min: "1.2"
  # The ciphers of TLS 1.2 in OpenSSL's form, for example ECDHE+AESGCM. Empty: Python's modern default.
  ciphers: ""

# The folder for messages and definitions. Empty: /var/lib/amqbroker if it exists and is writable, otherwise
# $XDG_STATE_HOME/amqbroker, otherwise ~/.local/state/amqbroker.
data_dir: ""

# Virtual hosts. Empty: the first start with a new data folder creates the one in first_start. Every start resets the virtual
# hosts in this list to these settings. If you remove one from the list, it stays with its queues until you delete it.
# description and tags are notes for people. default_queue_type (classic or quorum) is for queues that are declared without a type.
# max_connections, max_queues, and on each node max_publish_rate (messages a second) and max_publish_byte_rate: 0 means no limit.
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

# Users. Empty: the first start with a new data folder creates the one in first_start, unless definitions.file is set. Every start
# resets the users in this list to these settings. If you remove one from the list, the user is deleted. Other users are added
# while the broker runs (amqbroker ctl add_user) and are kept in the data folder.
#
# A user has a password, a password_hash, or neither if a client certificate is enough. The hash is RabbitMQ's, as in its
# definitions (base64 of a salt of four bytes and the SHA-256, SHA-512 or MD5 of salt and password), or begins with $argon2id$
# (amqbroker ctl hash_password).
# permissions: for each virtual host, three regular expressions for names of queues and exchanges: configure (declare, delete),
# write (publish, bind to) and read (consume, bind from). A missing expression allows nothing. The user cannot open other virtual
# hosts. topic_permissions: for a virtual host and a topic exchange, two more for routing keys of messages (write) and binding keys
# (read). {username} and {vhost} stand for the names. max_connections, max_channels (of all connections together), and on each node
# max_publish_rate (messages a second) and max_publish_byte_rate: 0 means no limit.
#
#   users:
#     - name: app
#       password: "a long one"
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

# The first start with a new data folder creates this administrator if users is empty, and this virtual host if vhosts is empty.
# The user may do everything there. If definitions.file is set, neither is created. Later starts ignore these settings. The
# variables of RabbitMQ's container image also set them: RABBITMQ_DEFAULT_USER, RABBITMQ_DEFAULT_PASS, RABBITMQ_DEFAULT_VHOST.
first_start:
  user: guest
  password: guest
  vhost: /

# Users who may log in only from this machine. RABBITMQ_DEFAULT_USER=guest empties this list, unless you set it.
loopback_users: [guest]

limits:
  # Largest frame that the broker offers to clients, in bytes. The minimum is 4096.
  frame_max: 131072
  # Maximum number of channels of a connection. 0 means 65535.
  channel_max: 2047
  # Heartbeat that the broker offers to clients, in seconds. 0 means none.
  heartbeat_s: 60
  # Maximum time from connecting to connection.open, in seconds.
  handshake_timeout_s: 10
  # Largest message body, in bytes. The maximum is 512 MiB.
  message_size_bytes_max: 128MiB
  # Maximum number of client connections. 0 means no limit.
  connections_max: 0
  # Maximum time in which a consumer must acknowledge a message, in milliseconds. 0 means no limit. The argument
  # x-consumer-timeout of a consumer or a queue, and the policy consumer-timeout, override this limit.
  consumer_timeout_ms: 0
  # What happens after this time. cancel: the overdue messages return to their queue, and the consumer is cancelled. close: the
  # channel is closed with error 406, as in RabbitMQ, and all its messages return.
  consumer_timeout_action: cancel
  # Maximum number of bytes that wait to be sent to a connection. Its consumers get no more messages until the client reads them.
  outbox_bytes_max: 256KiB
  # Maximum number of bytes that the broker reads ahead from a connection that is over a publish rate limit. Then it stops reading.
  # All connections together get at most an eighth of memory.high_watermark.
  publish_buffer_bytes_max: 32MiB
  # How long a client may read nothing while bytes wait for it, in seconds. Then the broker closes the connection, even if the
  # client sends heartbeats, and other consumers get its messages. 0 means no limit.
  send_timeout_s: 30

store:
  # Size at which the journal continues in a new file, in bytes.
  journal_file_size_bytes: 64MiB
  # How long an acknowledgement may wait for the next write to the disk, in milliseconds. If the broker crashes in this time, it
  # delivers the message again.
  settle_delay_ms: 50
  # Maximum number of bytes that wait to be written to the journal. Above it the broker reads nothing from publishers until the
  # disk has caught up.
  journal_pending_bytes_max: 64MiB
  # How small amounts are written to the journal. direct: without a thread while the disk syncs them within 0.3 ms, which
  # spares two switches between threads. If the disk hangs in such a write, the whole broker waits for it. thread: always by a thread, so that
  # only clients that publish, acknowledge or declare wait for the disk.
  small_writes: direct

memory:
  # If the process uses more memory than this, publishers are blocked (connection.blocked, "low on memory"). The value is a size
  # such as 512MiB, or a share of the machine's memory, 0.4 or 40%. In a container or systemd unit with a memory limit, it is a
  # share of that limit.
  high_watermark: 0.4
  # Memory for the messages of all queues together, in bytes. Above it, messages go to disk, first those at the end of the longest
  # queues. If this is more than half of high_watermark, the broker uses half of high_watermark and logs this, so that queues go to
  # disk long before publishers are blocked.
  queue_bytes_max: 128MiB

disk:
  # If the disk of the data folder has less free space than this, publishers are blocked ("low on disk"); consumers continue. The
  # value is a size, or a share of the machine's memory (not of the disk): 1.0 is as much as the machine has memory. 0 means no
  # limit. A full disk always blocks publishers until there is space.
  free_limit: 50MB

dead_letters:
  # Whether the broker uses an x-death header from a publisher. believed, as in RabbitMQ 3.13: the header is the history of the
  # message, so a consumer can publish a dead letter again and count its deaths. ignored, as in RabbitMQ 4: the next death begins a
  # new history, and publishers cannot forge one.
  published_history: believed

# Properties that clients receive when they connect. Celery and kombu choose their behaviour by product and version.
server_properties:
  product: RabbitMQ
  version: "3.13.7"
  cluster_name: amqbroker
  # More properties, as name: text.
  extra: {}

# Definitions in RabbitMQ's JSON format (users, virtual hosts, permissions, policies, queues ...), as `rabbitmqctl
# export_definitions` and `amqbroker ctl export_definitions` write them. Every start imports the file and so undoes later changes
# of its entries. Existing queues and exchanges stay as they are.
definitions:
  # The file. Empty: none.
  file: ""

# Several brokers that work as one (docs/CLUSTER.md). Each node has its own settings here and its own data folder.
cluster:
  # The name of the cluster, the same on all nodes: letters, digits, - _ and . Empty: this broker is not in a cluster.
  name: ""
  # The name of this node, different on each node. It is independent of the name of the machine.
  node: ""
  # Number of nodes that have a copy of a durable classic queue, if no policy sets ha-mode. Quorum queues have three copies.
  copies: 1
  # Address on which this node listens for other nodes: host:port. The default port is 25672.
  bind: "127.0.0.1:25672"
  # Address at which other nodes reach this one, if it differs from bind. It is required if bind is 0.0.0.0.
  address: ""
  # A secret of at least 16 characters, the same on all nodes. A node without it cannot join. It may be empty if the nodes have
  # certificates.
  secret: ""
  # TLS between nodes, if certificate is set. Each node shows its certificate and accepts every certificate that an authority in
  # ca_certificates has signed. Files are in PEM format. If key is empty, the key is in the file of the certificate.
  tls:
    certificate: ""
    key: ""
    key_password: ""
    ca_certificates: ""
  # ZooKeeper stores the list of nodes. Clusters with different names can share it.
  zookeeper:
    # All servers, each as host:port. The default port is 2181.
    hosts: []
    # A ZooKeeper user for this cluster only. Other users cannot read or change the data of the cluster. Empty: everybody can.
    # To add a user to a running cluster, set it on each node and restart the nodes one after the other.
    user: ""
    password: ""
    # TLS with ZooKeeper, if ca_certificates is set. Only these authorities are accepted. With certificate, the node shows one, too.
    # The keys are those of cluster.tls.
    tls: {}

# The HTTP API of RabbitMQ with a web page, and metrics for Prometheus (docs/MANAGEMENT.md). If an address is in use, the broker
# logs a warning and starts without it. An empty list turns this part off.
management:
  # Addresses of the API and the web page: host:port. The default port is 15672.
  listeners:
    - "127.0.0.1:15672"
  # The same with TLS. The certificate is that of the section tls.
  tls_listeners: []
  # Addresses for Prometheus, without a password. The default port is 15692.
  metrics_listeners:
    - "127.0.0.1:15692"

# Logs go to standard error.
log:
  # debug, info, warning or error.
  level: info
  # text (one line for each event) or json (one JSON object for each event).
  format: text
