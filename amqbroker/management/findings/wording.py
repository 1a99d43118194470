"""The text of every finding, as ctl, the API, the web UI and a test's report show it.

It depends only on a finding's columns, so it also covers the findings of other nodes. A template
is `summary | advice`. `{n:noun}` is the count with its noun, and a part in brackets is omitted if
the reason is empty. A node's own advice (advice.py) replaces that of the template.
"""

import re
from typing import Any, Final, override

from amqbroker.management.findings import kinds

# The age of these is that of the latest occurrence.
_DROPS: Final = {
    "unroutable": "{Exchange} has dropped {n:unroutable message}[: no queue matches the routing key"
    " '{reason}'] | Correct the routing key, or bind a queue",
    "no_listener": "{Exchange} has dropped {n:message} that matched no queue[, such as one with the"
    " routing key '{reason}'] | This is normal for late replies and Celery's broadcasts. For other "
    "messages, bind a queue",
    "expired": "{Queue} has dropped {n:message} because of a TTL | Check its workers, its TTL and "
    "the messages' `expiration`, which are in milliseconds. Set a dead-letter exchange to keep such"
    " messages",
    "overflow": "{Queue} has dropped {n:message} because of a length limit | Unless the limit"
    " was just lowered, check its workers. Set a dead-letter exchange to keep such messages",
    "dropping": "{Queue} has dropped {n:failed message}, after a rejection or at its delivery limit"
    " | Check the workers' logs. Set a dead-letter exchange to keep such messages",
    "rejected": "{Queue} has dropped {n:rejected message} | Set a dead-letter exchange to keep such"
    " messages",
    "delivery_limit": "{Queue} has dropped {n:message} at its delivery limit | Set a dead-letter "
    "exchange to keep such messages",
    "no_dead_letter_target": "{Queue} has dropped {n:dead letter} that exchange '{reason}' did not "
    "route to a queue | That exchange must exist and have a binding for their routing key, which is"
    " the original one unless dead-letter-routing-key is set",
    "cycle": "{Queue} has dropped {n:dead letter} in a cycle[ through exchange '{reason}'] | "
    "Change the route so that it does not lead back to a queue without a rejection. A client that "
    "republishes a message must remove its x-death header",
    "dead_letter_refused": "{Queue} has dropped {n:dead letter} that a full or unavailable queue "
    "refused | Make room in the dead-letter queue, or set dead-letter-strategy to at-least-once",
    "queue_deleted": "{Queue} was deleted with {n:message}, because {reason} | To keep messages "
    "without a consumer, use a durable queue without exclusive, auto-delete and x-expires. "
    "Publishing does not renew x-expires",
    "transient": "{Queue} has lost {n:transient message} in a restart | Publish with "
    "delivery_mode=2: a durable queue keeps only persistent messages",
    "unaccounted": "{Queue} lacks {n:message} after a crash or a failover | They were transient, "
    "unconfirmed, or consumed just before. Publish with delivery_mode=2 and confirms",
    "damage": "{Queue} has lost {n:message} to disk damage | The log names the files. Check the "
    "disk",
    "refused": "{Queue} has refused {n:message}, because it was full or lacked replicas | Only "
    "publishers that use confirms notice this. Add workers, or raise the limit",
    "node_lost": "{Queue} has missed {n:message}, because its node was gone | Publish them again "
    "if you can. Replicate the queue, unless it serves only one client",
    "duplicate": "{Queue} has dropped {n:duplicate} | Give each distinct message its own id",
    "retention": "{Queue} has removed {n:message} at its size or age limit | Raise the limit to "
    "keep more",
}
# The age of these is that of the oldest message.
_BACKLOGS: Final = {
    "unconsumed": "{Queue} has no consumers, and {n:message} ready[: {reason}] | If it should have "
    "workers, start them, and check their queue name and virtual host",
    "paused": "{Queue} is paused, with {n:message} ready | Run `amqbroker ctl resume_queue`",
    "idle": "{Queue} has stalled consumers, and {n:message} ready[: {reason}] | Acknowledge or "
    "reject every message, and restart the workers that hang",
    "blocked": "{Queue} has blocked message groups, with {n:message} blocked[: {reason}] | Find the"
    " groups with `amqbroker ctl list_blocked_groups`",
    "growing": "{Queue} is growing by {growth:message} per minute, and has {n} ready[: {reason}] | "
    "Add workers, or find out what slows them",
    "slow": "{Queue} keeps {n:message} waiting[: {reason}] | Add workers, or find out what slows "
    "them",
    "throttled": "{Queue} is throttled, with {n:message} ready[: {reason}] | Raise the rate limit "
    "if they wait too long",
    "unacknowledged": "{Queue} has a consumer that does not acknowledge, and {n:message} "
    "unacknowledged[: {reason}] | Acknowledge or reject every message, and restart the worker if "
    "it hangs",
    "held_dead_letters": "{Queue} keeps {n:dead letter} waiting: {reason} | Give them a target with"
    " room",
}
CLIENT_NOUNS: Final = {
    "returned": "returned message",
    "channel_error": "channel error",
    "routine_error": "channel error",
    "connection_error": "connection error",
    "login_refused": "refused login",
    "tls_failed": "failed TLS handshake",
    "channel_limit": "exhausted channel limit",
    "unfinished_publish": "unfinished message",
    "missed_heartbeats": "heartbeat timeout",
    "not_reading": "send timeout",
    "auto_ack_lost": "lost auto-ack consumer",
    "consumer_timeout": "consumer timeout",
    "ineffective_argument": "ignored argument",
}
TEMPLATES: Final = {
    **_DROPS,
    **_BACKLOGS,
    **{kind: f"{{n:{noun}}}{{place}}[: {{reason}}] | " for kind, noun in CLIENT_NOUNS.items()},
    "failing": "{Queue} has had {n:failure}: most of its messages fail, and {reason} | Check the "
    "workers' logs, and pause the queue until they are fixed",
    "poison": "{Queue} keeps redelivering a message that has failed {n:time}[: {reason}] | Pause "
    "the queue, delete or move the message, and resume. A delivery limit prevents this, but "
    "drops such messages unless the queue has a dead-letter exchange",
    "dying": "{Queue} dead-lettered {n:message} in the last hour | Their x-death header says why",
    "priority_ignored": "{Queue} has no priorities, but holds at least {n:message} with one | "
    "Declare a new classic queue with x-max-priority, or set strict-priorities on a quorum queue",
    "expiry_delayed": "{Queue} holds at least {n:message} with a short `expiration` behind one that"
    " lives longer | Messages expire only at the head of a queue. Use a queue for each delay, or a "
    "delayed exchange",
    "dead_end": "{Exchange} has a route that ends nowhere: {reason} | Declare and bind the target, "
    "or correct the route",
    "never_acknowledged": "{Queue} has redelivered {n:message}, and no consumer has acknowledged "
    "any | If the workers fail at them, fix that, or set a delivery limit and a dead-letter "
    "exchange. If they succeed, they forget to acknowledge",
    "uneven": "{Queue} has an idle consumer, while another holds {n:message} | Lower the prefetch "
    "count (basic.qos), so that waiting messages stay available to all consumers",
    "channel_leak": "A connection{place} has {n:open channel} | Reuse channels, or close each one "
    "after use",
    "ignored_policy": "{Queue} ignores a policy that matches it: {reason} | Give each queue type "
    "its own policy",
    "name_beyond_end": "{Queue} has a consumer name that skips all new messages: {reason} | Stop "
    "its consumers, then set or delete its offset",
    "unreplicated": "{Queue} is not replicated, so it is unavailable whenever its node is down | "
    "Raise cluster.copies, or the number of replicas in its policy",
    "too_few_replicas": "{Queue} refuses publishes, because {reason} | Start the missing nodes, or "
    "lower min-in-sync in its policy",
    "eroded": "{Queue} lacks {n:replica}: {reason} | Update ha-params",
    "damaged_queue": "{Queue} has {n:damaged segment} on node {reason} | No other replica can "
    "supply the unreadable messages. The log names the files",
    "awaiting_repair": "{Queue} has a damaged replica on node {reason} | It is repaired "
    "automatically while a node with an intact replica is running",
    "link_failed": "{Link} has failed[: {reason}] | Check its settings and both of its ends",
    "link_blocked": "{Link} is blocked[: {reason}] | Make room at its destination",
    "queues_down": "{Node} has {n:unavailable queue} | Start the nodes that are down",
    "behind": "{Node} has out-of-sync replicas of {n:queue}[, because {reason}] | Replicas "
    "resynchronize automatically while their node is healthy",
    "alarm": "{Node} blocks publishers, because {reason} | Start consumers, add memory or disk "
    "space, or discard unneeded messages with a purge",
    "journal_failed": "{Node} cannot write its journal | Its log has the error. Repair the disk",
    "disk_damage": "{Node} has found {n:damaged file} since it started | Its log lists the damage, "
    "including failed writes, and the repairs. Check the disk",
    "messages_lost": "{Node} has lost {n:message} to disk damage | Its log names the queues",
    "records_lost": "{Node} started with a damaged journal | Data without another replica may be "
    "lost. The log names the files",
    "set_aside": "{Node} has set aside confirmed data that the cluster lacks, in {reason} | Recover"
    " what you need from there, then remove it from the data directory",
    "zookeeper_unreachable": "{Node} cannot use ZooKeeper, so no failover is possible and no node "
    "can join | Check ZooKeeper's quorum and the network",
    "zookeeper_server_down": "{Node} cannot use one of ZooKeeper's servers: {reason} | Start it",
    "zookeeper_split": "{Node} may belong to one of several clusters with the same name: {reason} |"
    " See ZooKeeperSplit in the runbook",
    "refusing_clients": "{Node} refuses clients: {reason} | See ClientsRefused in the runbook",
    "connections_failing": "{Node} has admitted no client lately: {reason} | Its log says why",
    "maintenance": "{Node} is under maintenance: {reason} | End it when the work is done",
    "remote_guest": "{Node} lets other hosts log in as guest, with the password 'guest' | Change "
    "that password, delete the user, or add it to loopback_users",
    "plaintext": "{Node} stores its data in plaintext: {reason} | Give it a key, and convert its "
    "data directory",
    "certificate_expiring": "{Node} has a certificate in {reason} that expires in {age} | Renew it",
    "certificate_expired": "{Node} has an expired certificate in {reason} | Renew it",
    "certificate_not_loaded": "{Node} cannot use its changed certificate files: {reason} | See "
    "NodeAtRisk in the runbook",
    "credentials_rejected": "{Node} could not reconnect to its cluster: {reason} | See NodeAtRisk "
    "in the runbook",
    "signing_keys_stale": "{Node} cannot refresh the keys that verify tokens: {reason} | See "
    "NodeAtRisk in the runbook",
    "edits_pending": "{Node} has not applied its configuration file: {reason} | See NodeAtRisk in "
    "the runbook",
    "output_blocked": "{Node} holds back large messages: {reason} | See NodeAtRisk in the runbook",
    "listener_failed": "{Node} lacks a listener: {reason} | See NodeAtRisk in the runbook",
}
CHANNEL_ADVICE: Final = TEMPLATES[kinds.CHANNEL_LEAK].partition(" | ")[2]
# A node of a later release may report more kinds.
_UNKNOWN: Final = "'{name}' has the problem {kind}[: {reason}] | "


class _Count(int):
    @override
    def __format__(self, noun: str) -> str:
        return f"{int(self):,}" + (noun and f" {noun}{'' if self == 1 else 's'}")


def word(row: dict[str, Any]) -> None:
    """Add `summary` and `detail` to a finding, and `advice` and `object` if it lacks them."""
    kind, name, age_s = row["kind"], row["name"], row["oldest_message_s"]
    template = TEMPLATES.get(kinds.PAUSED_VARIANT if row["paused"] else kind, _UNKNOWN)
    summary, advice = re.sub(r"\[(.*)]", r"\1" if row["reason"] else "", template).split(" | ")
    if kind in kinds.ROUTING_KINDS or "{Queue}" in template:
        row["object"] = "exchange" if kind in kinds.ROUTING_KINDS else "queue"
    vhost = f" in vhost '{row['vhost']}'" if row["vhost"] not in ("", "/") else ""
    subject = f"{row['object']} '{name or ('amq.default' if row['object'] == 'exchange' else '')}'"
    if row["grouped"] > 1:
        subject = f"a group of {row['grouped']:,} temporary {row['object']}s like '{name}'"
    row["advice"] = row["advice"] or advice
    row["summary"] = summary.format_map(
        {
            **row,
            **dict.fromkeys(("Queue", "Exchange"), subject[0].upper() + subject[1:] + vhost),
            "Node": f"Node {name}",
            "Link": f"{'Shovel' if row.get('link') == 'shovel' else 'Link'} '{name}'{vhost}",
            "place": f" on {subject}{vhost}" if row["object"] else vhost,
            "n": _Count(row["count"]),
            "growth": _Count(round(row["growth"] * 60)),
            "age": _duration(age_s),
        }
    )
    details = []
    if age_s >= 1 and kind in _BACKLOGS:
        details.append(f"The oldest has waited {_duration(age_s)}")
    elif age_s >= 1 and (kind in _DROPS or kind in CLIENT_NOUNS):
        details.append(f"Last seen {_duration(age_s)} ago")
    client = [row["client"], row["user"] and f"user '{row['user']}'", row["connection"]]
    if any(client):
        details.append(f"Client: {', '.join(filter(None, client))}")
    row["detail"] = ". ".join(details)


def _duration(seconds: float) -> str:
    for unit, size in (("days", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size:.0f} {unit}"
    return f"{seconds:.0f} s"
