"""Prints a plan, and asks the user to agree to its losses."""

import json
from collections.abc import Callable
from math import inf
from typing import Final

import click

from amqbroker.console.client import EXIT_UNAVAILABLE
from amqbroker.console.exits import fail
from amqbroker.console.output import print_info, print_warnings, printable, wants_json
from amqbroker.console.plans import Item, describe_loss, loss_lines, plan_lines
from amqbroker.management.plans.codes import DEAD_END

# A question lists this many losses.
LINES_MAX: Final = 20


def confirm_losses(make_plan: Callable[[], Item]) -> None:
    """Show the messages and routes that a plan would destroy, and exit unless the user agrees.

    Queues fill while the user reads, so the plan is made again after each answer. A busy queue
    would never pass an exact comparison, so the second answer accepts further growth too.
    """
    accepted: dict[tuple[str, ...], float] = {}
    while True:
        harm = _harm_of(plan := make_plan())
        if all(amount <= accepted.get(kind, 0) for kind, amount in harm.items()):
            return
        lines = list(loss_lines(plan))
        rest = [f"and {len(lines) - LINES_MAX:,} more"] if len(lines) > LINES_MAX else []
        if accepted:
            print_warnings(["nothing was changed yet, because the effect has grown"])
        if lines:
            click.echo(printable("\n".join(lines[:LINES_MAX] + rest)), err=True)
        _print_plan_warnings(plan)
        growth = ", and any further growth" if accepted else ""
        if not click.confirm(f"This would mean {_total_of(plan)}{growth}. Continue?", err=True):
            fail(EXIT_UNAVAILABLE, "nothing was changed")
        accepted |= dict.fromkeys(harm, inf) if accepted else harm


def _harm_of(plan: Item) -> dict[tuple[str, ...], float]:
    """Return the amount of each kind of harm to each object."""
    harm: dict[tuple[str, ...], float] = {(text,): 1 for text in _dead_ends(plan)}
    for row in plan["losses"]:
        counts = {x: row.get(x) for x in ("dropped", "dead_lettered", "waiting")}
        for kind, count in ({"unknown": 1} if row["dropped"] is None else counts).items():
            harm |= {(row["kind"], row["vhost"], row["name"], kind): count} if count else {}
    return harm


def _dead_ends(plan: Item) -> list[str]:
    return [each["text"] for each in plan["warnings"] if each["code"] == DEAD_END]


def _total_of(plan: Item) -> str:
    sums = {x: sum(row.get(x) or 0 for row in plan["losses"]) for x in ("waiting", "later")}
    return describe_loss(plan["totals"] | sums | {"routes": len(_dead_ends(plan))})


def print_plan(plan: Item, *, is_dry_run: bool) -> None:
    """Print a plan, as text or as the JSON document of the HTTP API."""
    if wants_json():
        click.echo(json.dumps(plan))
        return
    for line in plan_lines(plan):
        click.echo(printable(line))
    _print_plan_warnings(plan)
    actions = [each["action"] for each in plan["changes"]]
    counts = [f"{actions.count(x):,} {x}d" for x in ("create", "change", "delete") if x in actions]
    summary = ", ".join(filter(None, (*counts, _total_of(plan)))) or "no changes"
    print_info(f"dry run: {summary}" if is_dry_run else summary)


def _print_plan_warnings(plan: Item) -> None:
    print_warnings([each["text"] for each in plan["warnings"]])
