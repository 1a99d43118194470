"""All messages between two nodes, with their fields. The numbers are part of the protocol.

A node never gets a message whose number its version does not know, unless it may leave it out.
Numbers have eight octets; texts and octets stand behind their length (packing.py). What is in
braces may come several times. A version is an epoch and a number (definitions/log.py).
"""

from __future__ import annotations

from typing import Final

# Membership (cluster.py).
HELLO: Final = 1  # protocol, version of the broker, cluster, name, address, life, time of day,
#                   epoch, versions that are stored and applied, whether it has all definitions,
#                   {former id}
REFUSED: Final = 2  # why: the receiver cannot be in the cluster
STUCK: Final = 7  # nothing: the controller cannot write the register, and must
MISSES: Final = 11  # {member that the sender does not hear}
REGISTER: Final = 12  # version, register: the receiver may not reach ZooKeeper
ASK_TIME: Final = 13  # member → controller: number of the question. Older nodes do not answer
TIME: Final = 14  # that number, time of day

# Definitions (definitions/commit.py).
CHANGE: Final = 3  # controller → member: version before it, version, whether these are all, changes
STORED: Final = 4  # member → controller: version
COMMITTED: Final = 5  # controller → member: version
APPLIED: Final = 6  # member → controller: version
ASK_DELETE: Final = 8  # → controller: queue (definitions/deletions.py)

# Facts that need no controller (membership/status.py).
STATUS: Final = 9  # alarms, numbers of queues and connections

# No fields: is all that was sent up to here on your disk?
ASK_STORED: Final = 10

# Sessions of clients whose commands another node carries out (clients/remote_sessions.py).
SESSION: Final = 16  # client, its name, host, user and virtual host
SESSION_BYTES: Final = 17  # client, frames, either way
SESSION_ROOM: Final = 18  # client, number of octets that it has taken
SESSION_END: Final = 19  # client
SESSION_DELAY: Final = 20  # client, milliseconds for which its next command has waited (since 0.4)
REVOKED: Final = 23  # client, channel, queue, term, {tag, line, index}: the client no longer has
#                      these deliveries (sessions/revoked.py). Older nodes leave it out
REPLY: Final = 34  # key, address, header, body: a direct reply to a requester

# Publishes to queues of other nodes (clients/outgoing.py).
PUBLISH: Final = 32  # number, queue, flags, message
TURNED_AWAY: Final = 33  # number, queue: it has no room for this publish
NOT_TAKEN: Final = 35  # queue: the sender does not lead it, or the receiver did not begin anew
FEW_COPIES: Final = 52  # queue, whether: too few nodes have the receiver's publishes, or enough do.
#                         Older nodes do not know it, and confirm those

# Before a transaction is committed (clients/commit_checks.py), since 0.4.
CHECK_COMMIT: Final = 21  # number, client, channel, {queue, term, deliveries, messages}
COMMIT_CHECKED: Final = 22  # number, verdict

# What clients have of a queue that another node begins to lead (claims.py).
CLAIM: Final = 36  # queue, term, client, channel, consumer, {place of a message that it holds}
SETTLE: Final = 37  # queue, client, channel, outcome, place, whether it has failed, term
CLAIMED: Final = 38  # version: I have said all about queues as of these definitions
UNHEARD: Final = 51  # queue, position, term: the sender heard all up to that turn of the receiver

# To the controller: which nodes have all messages of a queue (replication/placement.py).
IN_SYNC: Final = 39  # queue, version of its placement, {node}
LACKS: Final = 40  # queue: the sender has lost its messages

# Between the leader of a queue and its mirrors (replication/leader.py, mirror.py).
FOLLOW: Final = 41  # leader → mirror: queue, term: what do you have?
HAVE: Final = 42  # mirror → leader: queue, term, {priority, number of ranges, ranges of indexes}
LEFT: Final = 43  # mirror → leader: queue: I do not follow
NUMBERS: Final = 44  # queue, whether the mirror is complete, {source, number of its last publish}
APPEND: Final = 45  # a message (replication/append.py)
SETTLED: Final = 46  # queue, priority, {range of indexes}
COUNT: Final = 47  # queue, priority, index, deliveries
IDS: Final = 53  # queue, records of ids that it remembers (queues/deduplication.py)
WITHDRAWN: Final = 54  # queue, priority, {range of indexes}: the leader knows no ids of these, and
#                        SETTLED follows. Older nodes leave it out
FED: Final = 48  # queue, priority, index: older messages are still to come, in order; 0 for none

# Between the controller and a leader that hands its queue over (handover.py).
RESIGN: Final = 49  # queue, version of its placement
RESIGNED: Final = 50  # the same

# Commands of administrators, which the edge carries out; LOST never leaves a node.
CALL: Final = 64
ANSWER: Final = 65
LOST: Final = 66

# The senders of these wait until the receiver says how far it has come. For all others that may
# come later, with the next packet (links/link.py).
AWAITED: Final = frozenset((PUBLISH, APPEND, ASK_STORED, ASK_DELETE, SETTLE))
