"""The inter-node message types and their fields. The numeric values are part of the protocol.

The comment above each type lists its fields.

A node is never sent a type that its release does not know, unless the message is safe to ignore.
Integers are 8 bytes; strings and byte strings are length-prefixed (packing.py). Fields in braces
can repeat. A definitions version is an epoch and a number (definitions/log.py).
"""

from __future__ import annotations

from typing import Final

# Membership (cluster.py).

# protocol version, broker version, cluster id, name, address, incarnation, wall-clock time, epoch,
# stored version, applied version, whether it has all definitions, {former id}
HELLO: Final = 1
# reason why the receiver may not join the cluster
REFUSED: Final = 2
# no fields: the controller is unable to update the register
CONTROLLER_STALLED: Final = 7
# {member that the sender cannot reach}
UNREACHABLE_MEMBERS: Final = 11
# version, register: for nodes that cannot reach ZooKeeper
REGISTER: Final = 12
# member → controller: request number. Ignored by older nodes
TIME_REQUEST: Final = 13
# request number, wall-clock time
TIME_REPLY: Final = 14

# Definitions (definitions/commit.py).

# controller → member: previous version, version, is snapshot, changes
CHANGE: Final = 3
# member → controller: version
STORED: Final = 4
# controller → member: version
COMMITTED: Final = 5
# member → controller: version
APPLIED: Final = 6
# → controller: queue (definitions/deletions.py)
DELETE_REQUEST: Final = 8

# Node status, broadcast without involving the controller (membership/status.py).

# alarms, queue counts and connection counts
STATUS: Final = 9

# No fields. Requests an acknowledgement once everything sent so far is stored.
STORAGE_ACK_REQUEST: Final = 10

# Sessions of clients whose commands run on another node (clients/remote_sessions.py).

# client, its name, host, user and virtual host
SESSION: Final = 16
# client, AMQP frames; sent in both directions
SESSION_BYTES: Final = 17
# client, number of bytes that it has consumed
SESSION_CREDIT: Final = 18
# client
SESSION_END: Final = 19
# client, milliseconds that its next command has waited (since 0.4)
SESSION_DELAY: Final = 20
# client, channel, queue, term, {tag, line, index}: deliveries that the client no longer holds
# (sessions/revoked.py). Ignored by older nodes
REVOKED: Final = 23
# key, address, header, body: a direct reply to a requester
REPLY: Final = 34

# Forwarded publishes (clients/outgoing.py).

# number, queue, flags, message
PUBLISH: Final = 32
# number, queue: the queue refused this publish
PUBLISH_REFUSED: Final = 33
# queue: the sender is not its leader, or needs a resend from the oldest
RESEND_REQUIRED: Final = 35
# queue, whether it has too few in-sync replicas to confirm the receiver's publishes. Older nodes
# ignore this and confirm them anyway
TOO_FEW_REPLICAS: Final = 52

# Checks that precede a transaction commit (clients/commit_checks.py), since 0.4.

# number, client, channel, {queue, term, deliveries, messages}
CHECK_COMMIT: Final = 21
# number, verdict
COMMIT_CHECKED: Final = 22

# Client state reported to a queue's new leader (claims.py).

# queue, term, client, channel, consumer, {line, index of a held message}
CLAIM: Final = 36
# queue, client, channel, outcome, line, index, whether it failed, term
SETTLE: Final = 37
# version: all claims have been sent for this version of the definitions
CLAIMS_COMPLETE: Final = 38
# queue, position, term: the sender ignores settlements after this position
SETTLEMENTS_IGNORED: Final = 51

# Updates to a queue's in-sync set, sent to the controller (replication/placement.py).

# queue, placement version, {node}
IN_SYNC: Final = 39
# queue: the sender has lost its replica
REPLICA_LOST: Final = 40

# Replication between a queue's leader and its mirrors (replication/leader.py, mirror.py).

# leader → mirror: queue, term. Requests the mirror's index ranges
FOLLOW: Final = 41
# mirror → leader: queue, term, {priority, range count, index ranges}
MIRROR_RANGES: Final = 42
# mirror → leader: queue. The sender is not following this leader
NOT_FOLLOWING: Final = 43
# queue, whether the mirror has caught up, {source, last publish number}
PUBLISH_NUMBERS: Final = 44
# a message (replication/append.py)
APPEND: Final = 45
# queue, priority, {index range}
SETTLED: Final = 46
# queue, priority, index, delivery count
DELIVERY_COUNT: Final = 47
# queue, deduplication records (queues/deduplication.py)
DEDUPLICATION_IDS: Final = 53
# queue, priority, {index range}: drop these messages and their deduplication ids, which the leader
# does not know. `SETTLED` follows. Ignored by older nodes
WITHDRAWN: Final = 54
# queue, priority, index: earlier messages will follow in order; 0 if none
CATCH_UP_LIMIT: Final = 48

# Leadership handover, between the controller and a leader (handover.py).

# queue, placement version
RESIGN: Final = 49
# queue, placement version
RESIGNED: Final = 50

# Control commands, handled by the I/O layer. LINK_LOST is a local event, never sent.
CONTROL_REQUEST: Final = 64
CONTROL_RESPONSE: Final = 65
LINK_LOST: Final = 66

# Message types whose senders wait for an acknowledgement. For all other types, the acknowledgement
# can be deferred to the next packet (links/link.py).
NEEDS_PROMPT_ACK: Final = frozenset((PUBLISH, APPEND, STORAGE_ACK_REQUEST, DELETE_REQUEST, SETTLE))
