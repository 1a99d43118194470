"""Formats the plan of a change (management/plans/) as `+`, `~` and `-` lines."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from amqbroker.management.plans.codes import LATER
from amqbroker.text.formats import format_count

type Item = dict[str, Any]

SIGNS: Final = {"create": "+", "change": "~", "delete": "-"}
NOUNS: Final = {"parameters": "link", "policies": "policy", "permissions": "permissions of"}
# The fields that a line's title has.
NAMING_FIELDS: Final = (
    *("vhost", "name", "user", "component", "source", "destination", "destination_type"),
)


def plan_lines(plan: Item) -> Iterator[str]:
    """Yield the lines of a plan, except for its warnings."""
    for change in plan["changes"]:
        yield from _change_lines(change)
    for queue in plan["queues"]:
        yield f"  {_title('queue', queue)}: {', '.join(_effects(queue))}"
    for each in plan["spared"]:
        yield f"  {_title(_noun(each['section']), each)} is kept: {each['reason']}"
    yield from loss_lines(plan)


def loss_lines(plan: Item) -> Iterator[str]:
    """Yield a line for the messages, consumers and connections that end."""
    for loss in plan["losses"]:
        yield f"! {_title(loss['kind'], loss)}: {describe_loss(loss)}"
    for each in plan["consumers"]:
        title = _title("queue", each | {"name": each["queue"]})
        yield f"! {title}: {format_count(each['count'], 'consumer')} of '{each['user']}' cancelled"
    for each in plan["connections"]:
        yield f"! {_title('connection', each)} of '{each['user']}' closed"


def describe_loss(loss: Mapping[str, Any]) -> str:
    """Describe an item of `losses`, or a plan's `totals`. Return "" if nothing is lost."""
    if loss.get("kind") == "shovel":
        return "unknown losses: its queue is in another broker"
    if loss.get("dropped", 0) is None:
        return "unknown losses: its node did not answer, or dead letters may fill it"
    about = "up to " if loss.get("later") else "about " if loss.get("is_estimate") else ""
    texts = (
        ("dropped", "message", about + "{} dropped"),
        ("unacknowledged", "unacknowledged message", "including {}"),
        ("dead_lettered", "message", about + "{} dead-lettered"),
        ("waiting", "message", about + "{} held as dead letters"),
        ("later", "message", "of which {} only " + LATER),
        ("consumers", "consumer", "{} cancelled"),
        ("unknown", "queue", "unknown losses in {}"),
        ("routes", "route", "{} to nowhere"),
    )
    return ", ".join(
        text.format(format_count(loss[key], noun)) for key, noun, text in texts if loss.get(key)
    )


def _noun(section: str) -> str:
    return NOUNS.get(section, section.removesuffix("s").replace("_", " "))


def _title(noun: str, item: Item) -> str:
    where = f" in vhost '{item['vhost']}'" if item.get("vhost") else ""
    return f"{'binding to' if noun == 'binding' else noun} '{item['name']}'{where}"


def _change_lines(change: Item) -> Iterator[str]:
    old, new = change["old"], change["new"]
    item = new or old
    noun = item.get("component") or _noun(change["section"])
    if change["section"] == "bindings":
        noun = f"binding from '{item['source']}' to {item['destination_type']}"
    title = f"{SIGNS[change['action']]} {_title(noun, change)}"
    if old and new:
        yield title
        for field in change["fields"]:
            yield from (f"    {x}" for x in _differences(field, old.get(field), new.get(field)))
        return
    shown = {key: value for key, value in item.items() if value and key not in NAMING_FIELDS}
    yield f"{title} {_json(shown)}" if shown else title


def _differences(path: str, old: object, new: object) -> list[str]:
    if old == new:
        return [f"{path}: changed"]  # A secret.
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return [f"{path}: {_json(old)} -> {_json(new)}"]
    return [
        line
        for key in old | new
        if old.get(key) != new.get(key)
        for line in _differences(f"{path}.{key}", old.get(key), new.get(key))
    ]


def _effects(queue: Item) -> Iterator[str]:
    for kind in "policy", "operator_policy":
        old, new, noun = queue[kind]["old"], queue[kind]["new"], kind.replace("_", " ")
        if old != new:
            yield f"{noun} {_json(old)} -> {_json(new)}"
        elif new is not None:
            yield f"{noun} {_json(new)} still applies"
    for name, values in queue["options"].items():
        yield f"{name} {_json(values['old'])} -> {_json(values['new'])}"
    if not queue["options"]:
        yield "no option changes"


def _json(value: object) -> str:
    return "none" if value is None else json.dumps(value, ensure_ascii=False)
