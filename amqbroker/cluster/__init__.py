"""Several nodes that work as one broker, coordinated by ZooKeeper.

The words, from the lowest layer up:

    packet        all that one turn of a node has for another node
    position      of the journal: it grows with every turn that has something for others. "Done up
                  to a position" is how nodes answer each other, and what confirms wait for
    register      the one value in ZooKeeper: the members, and the controller
    member        a node that the register names: a disk with an id. Its process has a life, a
                  number that no other process of this disk had
    controller    the member that decides about definitions. Each controller has an epoch
    in sync       must have a change, or a message, before it is safe; so it may be the next
                  controller, or leader
    version       of all definitions: an epoch and a number. A member stores each version as
                  pending; the controller commits it when all members in sync have it; then all
                  apply it
    placement     of a mirrored queue: the nodes with copies, those in sync, and the leader
    leader        the node that serves a queue: it has the consumers. Each leader has a term
    mirror        another node with a copy of the queue
    catch-up      gives a mirror the messages that it lacks
    forwarding    brings a publish to the leader, once, and keeps it until the leader has answered
    proxy         runs the commands of a client whose node does not have the queue
    claim         a consumer with its unsettled messages, as a new leader is told of it
    reservation   keeps the messages and consumers of a node's clients while its link is down
    failover      other nodes lead the queues of a node that failed; a handover does the same while
                  all is well

docs/internals/ARCHITECTURE.md shows the layers, and the way of a definition and of a failover.
"""
