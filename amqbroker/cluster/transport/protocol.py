"""The inter-node message types and their fields. The numeric values are part of the protocol.

A node is never sent a type that its release does not know, unless the message is safe to ignore.
Releases before 0.6 take every type above 63 for a control command, so they cannot ignore those.
Integers are 8 bytes; strings and byte strings are length-prefixed (packing.py). A definitions
version is an epoch and a number (definitions/log.py).
"""

from __future__ import annotations

from typing import Final

# Membership (cluster.py).

# Fields: protocol version, broker version, cluster id, name, address, incarnation, wall-clock time,
# epoch, stored version, applied version, whether the sender has all definitions, repeated former
# node ids.
HELLO: Final = 1
# Refuses a peer. Field: the reason why the receiver may not join the cluster.
REFUSED: Final = 2
# Reports that the controller is unable to update the membership register. No fields.
CONTROLLER_STALLED: Final = 7
# Lists the ids of the members that the sender cannot reach.
UNREACHABLE_MEMBERS: Final = 11
# Relays the membership register, for nodes that cannot reach ZooKeeper. Fields: version, encoded
# register.
REGISTER: Final = 12
# Asks the controller for its wall-clock time. Field: request number. Ignored by older nodes.
TIME_REQUEST: Final = 13
# Answers TIME_REQUEST. Fields: request number, wall-clock time in milliseconds.
TIME_REPLY: Final = 14
# Reports the definitions on the sender's disk (membership/witnesses.py). Field: definitions
# version. Ignored by older nodes.
DISK_VERSION: Final = 15

# Definitions (definitions/commit.py).

# Sends a definition change to a member. Fields: previous version, new version, snapshot flag,
# changes.
CHANGE: Final = 3
# Notifies the controller that a member has stored a change. Field: definitions version.
STORED: Final = 4
# Notifies a member that a change is committed. Field: definitions version.
COMMITTED: Final = 5
# Notifies the controller that a member has applied a change. Field: definitions version.
APPLIED: Final = 6
# Asks the controller to delete a queue (definitions/deletions.py). Fields: queue id, and the leader
# term in which the request is valid or -1. Release 0.4.0 neither sends nor reads the term.
DELETE_REQUEST: Final = 8
# Answers DELETE_REQUEST once all members have applied the deletion. Field: queue id. Since 0.6.
DELETED: Final = 71

# Node status, broadcast without involving the controller (membership/status.py).

# Reports the sender's alarms, queue counts and connection counts.
STATUS: Final = 9
# Reports the speed of the sender's disk (membership/slow_disks.py). Ignored by older nodes.
DISK_SPEED: Final = 30
# Announces a verdict on a member (membership/lag.py). Fields: its id, the verdict. Since 0.6.
LAG_REPORT: Final = 70
# Reports the progress of the sender's clean stop (departure.py). Field: the stage. Ignored by older
# nodes.
STOPPING: Final = 28

# Reports the last journal block that the sender has synced (replication/lost_writes.py). Field: its
# number. Ignored by older nodes.
SYNCED_BLOCK: Final = 24
# Reminds a restarted node of its last SYNCED_BLOCK. Field: that number. Ignored by older nodes.
EARLIER_BLOCK: Final = 25

# Requests an acknowledgement once everything sent so far is stored. Settlements are included only
# if there is a field, which nodes before 0.5 ignore.
STORAGE_ACK_REQUEST: Final = 10

# Sessions of clients whose commands run on another node (clients/remote_sessions.py).

# Opens a session. Fields: client id, connection name, host, user, virtual host. From release 0.5
# on, the values of SHARED_CLIENT_PROPERTIES (wire/handshake.py) follow. From 0.6 on, one more text
# follows, which is not empty if the client lacks the capability consumer_cancel_notify.
SESSION: Final = 16
# Carries a session's frames in either direction. Fields: client id, AMQP frames.
SESSION_BYTES: Final = 17
# Grants flow-control credit. Fields: client id, number of bytes that the client has consumed.
SESSION_CREDIT: Final = 18
# Closes a session. Field: client id.
SESSION_END: Final = 19
# Fields: client id, milliseconds that the client's next command has waited. Since 0.4.
SESSION_DELAY: Final = 20
# Fields: client id, the name of the Celery worker that the client is. Ignored by older nodes.
SESSION_WORKER: Final = 26
# Grants or recalls prefetch credit (sessions/remote/prefetch_credit.py). Fields: client id,
# channel, amount, mode, unused slots elsewhere. Since 0.6.
SESSION_PREFETCH: Final = 56
# Suspends the consumer timeout of deliveries that a transaction has settled. Fields: client id,
# channel, repeated delivery tag. Without tags, it reports a rollback. Ignored before 0.6.
SESSION_UNCOMMITTED: Final = 57
# Precedes the close of a client for maintenance. Field: client id. Ignored by older nodes.
SESSION_DISMISSED: Final = 27
# Revokes a client's deliveries (sessions/remote/revoked.py). Fields: client id, channel, queue id,
# term, repeated (tag, line id, index). Ignored by older nodes.
REVOKED: Final = 23
# Carries a direct reply to a requester. Fields: reply key, address, header, body.
REPLY: Final = 34

# Forwarded publishes (clients/outgoing.py).

# Forwards a publish to the queue's leader. Fields: publish number, queue id, flags, message.
PUBLISH: Final = 32
# A PUBLISH to a queue whose ids last until finished (sessions/publish/republished_jobs.py). Fields:
# client id, channel number, then those of PUBLISH. Since release 0.5.
PUBLISH_BY_CLIENT: Final = 63
# Precedes a resent publish. Fields: publish number, the queue's term when the message was first
# published. Ignored by older nodes.
FIRST_TERM: Final = 29
# Reports that the queue refused a publish. Fields: publish number, queue id, and since 0.6 whether
# the message was moved and its id may be held.
PUBLISH_REFUSED: Final = 33
# Asks the receiver to resend all its buffered publishes for a queue, oldest first. Field: queue id.
RESEND_REQUIRED: Final = 35
# Fields: queue id, whether the queue has too few in-sync replicas to confirm publishes. Older nodes
# ignore this message and confirm the publishes anyway.
TOO_FEW_REPLICAS: Final = 52
# Acknowledges publishes ahead of the cumulative position (clients/queue_acks.py). Fields: repeated
# (queue id, last publish number). Ignored by older nodes.
PUBLISHES_STORED: Final = 31

# Checks that precede a transaction commit (clients/commit_checks.py), since 0.4.

# Asks whether a transaction can be committed. Fields: request number, client id, channel, repeated
# (queue id, term, deliveries, messages).
CHECK_COMMIT: Final = 21
# Answers CHECK_COMMIT. Fields: request number, verdict.
COMMIT_CHECKED: Final = 22

# Client state reported to a queue's new leader (claims.py).

# Reports a client's consumer and unsettled messages. Fields: queue id, term, client id, channel,
# consumer, its progress in a stream, two counted lists of its unsettled and its held offsets (for a
# named consumer, since 0.6), repeated (line id, index, optional group key and `eta`).
CLAIM: Final = 36
# Settles a message that an earlier leader delivered. Fields: queue id, client id, channel, outcome,
# line id, index, failure flag, term. From release 0.5 on, the delivery count with which the message
# was delivered and its group key follow. From 0.6 on, so do its `eta` and, for a stream or a link,
# the name of its consumer.
SETTLE: Final = 37
# Reports that the sender has sent all CLAIM messages for a definitions version. Field: that
# version.
CLAIMS_COMPLETE: Final = 38
# Reports that a resigning leader ignores settlements sent after a journal position. Fields: queue
# id, position, term.
SETTLEMENTS_IGNORED: Final = 51

# Updates to a queue's placement, sent to the controller (replication/placement.py).

# Proposes a queue's in-sync set. Fields: queue id, placement version, repeated node ids.
IN_SYNC: Final = 39
# Reports the sender's replicas that may be incomplete, to all nodes. Fields: repeated (queue id,
# state), as listed in replication/replica_states.py. Ignored by older nodes.
REPLICA_STATES: Final = 55
# Asks to reserve a stream's offsets below a limit. Fields: queue id, limit.
RESERVE_OFFSETS: Final = 61

# Replication between a queue's leader and its mirrors (replication/leader.py, mirror.py).

# Asks a mirror which message indexes it has. Fields: queue id, term, since 0.5 the round, and since
# 0.6 the placement version to await (replication/follow.py).
FOLLOW: Final = 41
# Answers FOLLOW. Fields: queue id, term, (-1, round) if the request had a round, and repeated
# (priority, range count, index ranges).
MIRROR_RANGES: Final = 42
# Notifies a leader that the sender is not mirroring its queue. Fields: queue id, and the round if
# this message refuses a FOLLOW request (replication/follow.py).
NOT_FOLLOWING: Final = 43
# Sends a mirror the last publish number from each publishing node. Fields: queue id, whether the
# mirror has caught up, repeated (source id, publish number).
PUBLISH_NUMBERS: Final = 44
# Replicates one client message to a mirror. The fields are listed in replication/append.py.
APPEND: Final = 45
# Replicates consecutive client messages. The fields are listed in changes.py. Since 0.4.
APPEND_RUN: Final = 62
# Notifies a mirror of settled messages. Fields: queue id, priority, repeated index ranges.
SETTLED: Final = 46
# Updates a message's delivery count on a mirror. Fields: queue id, priority, index, delivery count.
DELIVERY_COUNT: Final = 47
# Sends deduplication ids to a mirror (queues/deduplication/cache.py). Fields: queue id, encoded
# records, and a 1 if the leader is about to send all its ids. Release 0.4 ignores that field.
DEDUPLICATION_IDS: Final = 53
# Makes a mirror drop messages that the leader has no record of, along with their deduplication ids.
# Fields: queue id, priority, repeated index ranges. Older nodes ignore this message and rely on the
# SETTLED that follows.
WITHDRAWN: Final = 54
# Announces that missing messages below an index will be sent in order. Fields: queue id, priority,
# that index (0 if no messages are missing), the line's next index (since 0.5).
CATCH_UP_LIMIT: Final = 48
# Sends a mirror a stream's checkpoint (queues/streams/checkpoint.py), or that of another queue's
# dead letters (queues/dead_letters/checkpoint.py), which 0.4 ignores. Fields: queue id, record.
CHECKPOINT: Final = 60
# Sends a mirror a state record (queues/stored_state.py). Fields: queue id, name, value. An empty
# value deletes the record, and an empty name asks for a sync. Releases before 0.6 ignore it.
# Queue id 0 introduces a report (replication/horizon_reports.py): either the same three fields for
# a new leader, or nothing if the sender's seal is revoked.
QUEUE_STATE: Final = 59

# Tells a peer the sender's zone (membership/zones.py). Field: zone. Not sent to releases before
# 0.6.
ZONE: Final = 90

# Leadership handover, between the controller and a leader (handover.py).

# Asks a queue's leader to resign. Fields: queue id, placement version.
RESIGN: Final = 49
# Notifies the controller that the leader has resigned. Fields: queue id, placement version.
RESIGNED: Final = 50
# Sends the in-sync replicas the state for the next leader (handover_state.py). Fields: queue id,
# term, record of delays and tokens, a count and that many (line id, first index not yet offered), a
# count and that many (lease name, remaining ms, user, the login's expiry time, messages). From
# release 0.6 on, the fields of `HandoverState.pack_history` follow. Ignored by older nodes.
HANDOVER_STATE: Final = 58

# Control commands, handled by the I/O layer. CONNECTION_LOST is a local event, never sent.
CONTROL_REQUEST: Final = 64
CONTROL_RESPONSE: Final = 65
CONNECTION_LOST: Final = 66

# Message types whose senders wait for an acknowledgement. For all other types, the acknowledgement
# can be deferred to the next packet (transport/peer_link.py).
NEEDS_STORED_ACK: Final = frozenset((APPEND, APPEND_RUN, STORAGE_ACK_REQUEST))
# The senders of the additional types wait only until the effects are replicated too.
NEEDS_PROMPT_ACK: Final = NEEDS_STORED_ACK | {PUBLISH, PUBLISH_BY_CLIENT, DELETE_REQUEST, SETTLE}

# The message types that a peer may send for thousands of queues or clients at once. Each counts as
# a step of the turn's budget (pace.py).
PACED_KINDS: Final = frozenset(
    (
        *(FOLLOW, MIRROR_RANGES, NOT_FOLLOWING, PUBLISH_NUMBERS, REPLICA_STATES, IN_SYNC),
        *(CLAIM, SESSION, DELETE_REQUEST),
    )
)
