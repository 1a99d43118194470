"""Explains what a queue loses when it ignores a whole policy, because of one unsupported key or
because another policy takes precedence.

A key is not lost if the queue could not use it anyway, or gets it from another policy.
"""

from typing import Final

from amqbroker.core.vhost import VirtualHost
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.policies import Policies, Policy

# The number of queues that a command's note names for each reason.
NAMED_QUEUES_MAX: Final = 10
IGNORED_ADVICE: Final = "Give each queue type its own policy, with --apply-to"
DISPLACED_ADVICE: Final = "Only one policy applies to a queue, so it needs all the keys"


def why_ignored(policies: Policies, policy: Policy, queue: Queue) -> str:
    """Describe what a queue loses by ignoring one of these policies, or return "" if nothing."""
    if not (policy.fits_partly(queue.type) and policies.would_win(policy, queue.name, queue.type)):
        return ""
    winner = policies.for_queue(queue.name, queue.type)
    usable = policy.known_keys & queue.type.policy_keys
    lost = usable if winner is None else usable - winner.known_keys
    if not lost:
        return ""
    return (
        f"{queue.type.name} queues do not support {', '.join(sorted(policy.known_keys - usable))}, "
        f"so they ignore all of policy '{policy.name}' and lose {', '.join(sorted(lost))}"
    )


def why_displacing(policies: Policies, policy: Policy, queue: Queue) -> str:
    """Describe what a queue loses because a policy outranks another, or return "" if nothing."""
    matching = (each for each in policies.ranked() if each.matches_queue(queue.name, queue.type))
    displaced = next(matching, None) if next(matching, None) is policy else None
    if displaced is None or displaced.known_keys <= policy.known_keys:
        return ""
    lost = ", ".join(sorted(displaced.known_keys - policy.known_keys))
    return f"policy '{policy.name}' replaces policy '{displaced.name}', so queues lose {lost}"


def ignored_policy_reason(queue: Queue) -> str:
    """Describe the first policy or operator policy that a queue ignores at a loss, or return ""."""
    vhost = queue.vhost
    if not isinstance(vhost, VirtualHost):
        return ""
    for policies in (vhost.policies, vhost.operator_policies):
        for policy in policies.fitting_partly(queue.type):
            if reason := why_ignored(policies, policy, queue):
                return reason
    return ""


def describe_losses(names_by_reason: dict[str, list[str]], advice: str) -> str:
    """Return a note that names the queues for each reason."""
    notes = []
    for reason, names in names_by_reason.items():
        listed = ", ".join(f"'{name}'" for name in names[:NAMED_QUEUES_MAX])
        others = len(names) - NAMED_QUEUES_MAX
        notes.append(f"{reason}: {listed}" + (f" and {others} more" if others > 0 else ""))
    return f"{'; '.join(notes)}. {advice}"
