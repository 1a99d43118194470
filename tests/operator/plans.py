"""Law 6: on a quiet broker, a plan equals its effect."""

import json
from collections import Counter
from typing import NamedTuple

from amqbroker.management.definitions.importer import IDENTITY_KEYS

# The fields that a plan hides, or that only one of an export and a plan has.
UNCOMPARED = (
    "password_hash",
    "paused",
    "amqbroker_earlier_arguments",
    "amqbroker_default_priorities",
)


class Forecast(NamedTuple):
    """The answer to a request for a plan, and the broker's state just after it."""

    is_refused: bool
    plan: object
    snapshot: object
    entries: dict
    policies: dict


def forecast(world, is_refused, answer):
    if is_refused and "has no plan" in str(answer):
        return None
    if not is_refused and isinstance(answer, list):
        answer = document_of(answer)
    return Forecast(is_refused, answer, world.snapshot(), _entries(world), _policies(world))


def document_of(rows):
    document = rows[0]["item"]
    for row in rows[1:]:
        document[row["section"]].append(row["item"])
    return document


def _key(section, item):
    return json.dumps([section, *(item[each] for each in IDENTITY_KEYS[section])], sort_keys=True)


def _entries(world):
    rows = world.run("export_definitions")[1:]
    return {_key(row["section"], row["item"]): row["item"] for row in rows}


def _policies(world):
    rows = world.run("list_queues", columns=["vhost", "name", "policy", "operator_policy"])
    return {(x["vhost"], x["name"]): (x["policy"], x["operator_policy"]) for x in rows}


def _comparable(item):
    if item is None:
        return None
    omitted = (
        UNCOMPARED if "auto_delete" not in item or "internal" in item else (*UNCOMPARED, "type")
    )
    text = json.dumps({x: item[x] for x in item if x not in omitted}, sort_keys=True)
    return text.replace(":secret@", ":***@")


def differences(world, expected, is_refused, before, after):
    """Yield a text for each way in which a call has not done what its plan said."""
    if expected.snapshot != before:
        yield "asking for the plan changed the broker"
    if expected.is_refused != is_refused:
        yield f"only the {'call' if is_refused else 'plan'} was refused: {expected.plan}"
    elif not is_refused:
        yield from _definitions(expected, _entries(world))
        yield from _messages(expected.plan, before, after)
        yield from _winners(expected, _policies(world))
        closed = {(each["vhost"], each["name"]) for each in expected.plan["connections"]}
        if {*before.connections} - closed != {*after.connections}:
            yield f"the plan closes {closed}, but {after.connections} remain"


def _definitions(expected, actual):
    planned = dict(expected.entries)
    for change in expected.plan["changes"]:
        key = _key(change["section"], change["new"] or change["old"])
        if _comparable(change["old"]) != _comparable(planned.pop(key, None)):
            yield f"the plan has a wrong old value: {change}"
        if change["new"] is not None:
            planned[key] = change["new"]
    for key in planned | actual:
        # Federation gives the cluster a random name.
        is_random = key == '["global_parameters", "cluster_name"]' and key in planned
        if _comparable(planned.get(key)) != _comparable(actual.get(key)) and not is_random:
            yield f"planned {planned.get(key)}, but got {actual.get(key)}"


def _messages(plan, before, after):
    gone = Counter(each[:3] for each in before.messages) - Counter(x[:3] for x in after.messages)
    lost = Counter(each[:2] for each in gone.elements())
    planned = Counter()
    for each in plan["losses"]:
        place = each["vhost"], each["name"]
        if each["dropped"] is None and plan["totals"]["dead_lettered"]:
            # Dead letters may displace this queue's messages.
            del lost[place]
        else:
            # aftermath.py checks the part that goes later.
            planned[place] += each["dropped"] + each["dead_lettered"] - each["later"]
    if +planned != lost:
        yield f"planned to lose {dict(+planned)}, but lost {dict(lost)}"


def _winners(expected, actual):
    planned = expected.policies | {
        (x["vhost"], x["name"]): (x["policy"]["new"] or "", x["operator_policy"]["new"] or "")
        for x in expected.plan["queues"]
    }
    for place in planned.keys() & actual.keys():
        if planned[place] != actual[place]:
            yield f"planned the policies {planned[place]} for {place}, but got {actual[place]}"
