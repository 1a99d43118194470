"""Random values for the parameters of commands and requests, chosen by the parameter's name."""

from base64 import b64encode

from amqbroker.transfer.packed_messages import pack_prefix
from amqbroker.wire.properties import encode_header
from tests.operator.world import EXCHANGES, HASHES, QUEUES, VHOSTS, shovel

AWKWARD_NAMES = ("ü" * 128, "x" * 255, "pla\nin", "mat\rch", "amq.x", "a\0b", " ", "\udcff", "*")
# A field of a JSON request may be any of these.
JUNK = (
    None,
    -1,
    2**70,
    1.5,
    float("nan"),
    "",
    "\ud800",
    "x" * 70_000,
    [],
    [[]],
    {},
    {"": {}},
    True,
)

NAMES = {
    "queue": (*QUEUES, "a/b ü%2F#?", "held", "small", "new"),
    "exchange": (*EXCHANGES, "amq.fanout", "new"),
    "user": (*HASHES, "new"),
    "vhost": (*VHOSTS, *VHOSTS, "new"),
    "policy": ("cap", "p/ü", "new"),
    "parameter": ("link/ü", "up", "new"),
    "global": ("g/ü", "new"),
    "limit": ("max-connections", "max-queues", "max-channels"),
    "flag": ("all", "quorum_queue"),
}
# The parameters that name one kind of object, whatever the command.
KINDS = {
    **dict.fromkeys(("queue", "destination", "stream", "died_in"), "queue"),
    **dict.fromkeys(("exchange", "source"), "exchange"),
    **dict.fromkeys(("user", "author"), "user"),
    **dict.fromkeys(("vhost", "only_vhost"), "vhost"),
}
FLAGS = """allow_message_loss
    ack all_vhosts auto_delete back base64 brief confirm disk dry_run durable everywhere extended
    fail_if_remaining force if_empty if_unused important internal local no_password notes offline
    online only_down pause_links persistent reject skip_if_unchanged strict tracing"""
# These keep their defaults, so that each command has ended when it responds.
OMITTED = """cursor start wait no_wait rate wait_s time_limit_ms expires_at_ms lease node names
    vhosts per_connection_delay queue_timeout since until step age_s step_s end_s format
    pre_hashed_password"""
# `overflow` keeps a limit on bytes away from streams, whose retention acts a little later.
TABLES = (
    *(
        {},
        {},
        {"a": [1.5, None, {"b": "ü"}]},
        {"x-max-length": 2},
        {"x-max-length-bytes": 100, "x-overflow": "drop-head"},
        {"x-queue-type": "quorum"},
    ),
    {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "ü" * 128},
    *({"alternate-exchange": "ü" * 128}, {"x-max-length": "many"}, {"ü" * 128: 1}),
)
PACKED = pack_prefix(b"\0\0", encode_header(0, {}), 0)
CHOICES = {
    **dict.fromkeys(FLAGS.split(), (False, True)),
    **dict.fromkeys(("configure", "write", "read"), (".*", ".*", "^a", "(")),
    **dict.fromkeys(("consumer", "consumer_name", "id", "link_id", "connection"), ("c", "ü" * 128)),
    **dict.fromkeys(("description", "reason", "text", "action"), ("ü\n", "rejected")),
    **dict.fromkeys(("payload", "body", "password"), ("blue ü",)),
    **dict.fromkeys(("apply_to", "apply-to"), ("all", "queues", "none")),
    **dict.fromkeys(("kind", "destination_kind"), ("q", "queue", "queue", "e", "exchange")),
    **dict.fromkeys(("samples", "minutes", "within", "port", "priority", "offset"), (0, 1)),
    "ackmode": (
        "ack_requeue_false",
        "reject_requeue_false",
        "ack_requeue_true",
        "reject_requeue_true",
        "manual",
    ),
    "arguments": TABLES,
    "body_base64": (b64encode(b"\xff").decode(), "!"),
    "by": ("state", "queue", "header:group"),
    "column": ("messages",),
    "columns": ([], [], ["vhost", "name"]),
    "component": ("shovel", "shovel", "federation-upstream", "vhost-limits"),
    "count": (1, 2, 100),
    "default_queue_type": ("classic", "quorum", "other"),
    "definition": (
        *({"max-length": 1}, {"max-length": 500}, {"dead-letter-exchange": "match"}, {}),
        *(
            {"max-length-bytes": 100, "overflow": "drop-head"},
            {"max-length": 0, "dead-letter-exchange": "match"},
        ),
    ),
    "encoding": ("auto", "base64"),
    "headers": (["group=g"],),
    "limit": (0, 1),
    "limits": ({"max-connections": 50}, {"max-connections": 50, "other": 1}, {}),
    "metadata": ({"description": "ü"}, {"default_queue_type": "other"}),
    "packed": (b64encode(PACKED * 6).decode(), b64encode(PACKED[:-1]).decode(), "!"),
    **dict.fromkeys(("tail_id", "upload"), ("a", "b")),
    **dict.fromkeys(("more", "take"), (False, True)),
    "part": (0, 0, 1),
    "from_line": (1, 2, 0),
    "only_vhosts": ([], ["/", "new"]),
    "outcome": ("ack", "requeue"),
    "password_hash": (*HASHES.values(), "!"),
    "hashing_algorithm": ("rabbit_password_hashing_sha256",),
    "pattern": ("^plain$", "^(small|groups)$", "^new$", "(", "^(quorum|retries|sched|str)"),
    "prune": ("^(plain|match|cap|later|temporary)$", "^(held|stream|to pic)", "("),
    "steps": ([], [["delete_user", {"name": "sha"}]], [["shutdown", {}]], [[]]),
    "requests": ([], [{"method": "DELETE", "path": "users/sha"}], [{"method": "GET"}]),
    "payload_encoding": ("string", "base64"),
    "properties": ({}, {"headers": {"a": [1]}}, {"message_id": "ü" * 128}, {"priority": 300}),
    "protocol": ("amqp",),
    "return_after_s": (86_400,),
    "routing_key": ("plain", "small", "", "ü" * 128, "\udcff"),
    "state": ("ready", "blocked", "delayed", "scheduled", "unacked"),
    "tags": (["management"], [], ["ü" * 128]),
    "tokens": (["none.1"],),
    **dict.fromkeys(("truncate", "body_bytes_max"), (None, None, None, 5, -1)),
    "type": ("direct", "headers", "other"),
    "unit": ("days",),
    "users": (["md5 ü", "nobody"],),
    "version": ("4.2",),
    "where": (
        {"header_texts": {"group": "g"}},
        {"body": "text"},
        {"state": ["delayed"]},
        {"name": ["plain"]},
    ),
}
OMIT = object()


class Values:
    def __init__(self, random):
        self.random = random
        self.awkward_share = 0.12

    def name(self, kind):
        is_awkward = self.random.random() < self.awkward_share
        return self.random.choice(AWKWARD_NAMES if is_awkward else NAMES[kind])

    def value(self, parameter, kind, vhost):
        """Return a value, or OMIT. `kind` is what `name` stands for. Raises KeyError."""
        choice = self.random.choice
        if parameter in OMITTED.split():
            return OMIT
        if parameter == "name" or parameter in KINDS:
            return self.name(KINDS.get(parameter, kind))
        if parameter == "value":
            link = shovel(vhost or "/")
            return choice((50, 50, "many") if kind == "limit" else (link, link, {"a": 1}, 5))
        if parameter == "definitions":
            return self.document(vhost)
        chosen = choice(CHOICES[parameter])
        return OMIT if chosen is None else chosen

    def document(self, vhost):
        """Return definitions whose entries may name any virtual host, and may be invalid."""
        fields = {
            "vhosts": ("vhost", "name description"),
            "users": ("user", "name password_hash tags limits"),
            "permissions": ("user", "user vhost configure write read"),
            "policies": ("policy", "name vhost pattern definition"),
            "queues": ("queue", "name vhost arguments"),
            "exchanges": ("exchange", "name vhost type arguments"),
        }
        return {
            section: [{each: self.value(each, kind, vhost) for each in names.split()}]
            for section, (kind, names) in self.random.sample(sorted(fields.items()), 2)
        }

    def spoil(self, fields):
        """Sometimes give one field a value that is probably invalid."""
        if fields and self.random.random() < self.awkward_share:
            fields[self.random.choice(sorted(fields))] = self.random.choice(JUNK)
        return fields
