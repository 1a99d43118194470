"""Clustering: several nodes act as one broker, coordinated through ZooKeeper.

Glossary, from the lowest layer up:

    packet        all messages that a node sends to one other node at the end of a turn
    position      a journal position. It advances with every turn that sends something. Nodes
                  acknowledge each other by position, and publisher confirms wait for positions
    register      the cluster's single value in ZooKeeper: the member list and the controller
    member        a node listed in the register, identified by the id in its data directory
    incarnation   one run of a node's process, identified by a random number
    controller    the member that decides all definition changes. Each election starts an epoch
    in sync       required to store a change or a message before it is committed, and therefore
                  eligible to become the next controller or leader
    demoted       a lagging member whose disk no commit waits for; the others are full members
    version       identifies a state of the definitions by epoch and number. Members store a
                  version as pending, and apply it once the controller has committed it
    witness       a second node that was in sync, with which a restarted node compares its data
    eligible      one of the last replicas to leave the in-sync set, while only one is left in it
    placement     the replica nodes, in-sync set and leader of a replicated queue
    leader        the node that serves a queue and has its consumers. Each leader has a term
    mirror        a replica that is not the leader
    standby       a slow mirror that receives every message, but that no confirm waits for
    catch-up      the transfer of missing messages to a mirror
    forwarding    sending a publish to the queue's leader, and keeping it until it is acknowledged
    proxy         executes commands on a queue's leader for a client connected to another node
    claim         a consumer and its unsettled messages, as reported to a new leader
    reservation   holds the messages and consumers of a node's clients while that node is silent
    failover      moving leadership away from a failed node; a handover is the planned equivalent

docs/internals/REPLICATION.md shows the layers and traces a definition change and a failover.
"""
