"""The laws that every call must keep. Each check yields the violations that it finds."""

import csv
import io
import json
import re
from base64 import b64decode, b64encode
from collections import Counter

from amqbroker.core.names import strip_line_ends
from tests.operator import plans, rules
from tests.operator.operations import BROKEN, OK, REFUSED
from tests.operator.world import BROKER, EVERY_TYPE, MARKS
from tests.support.balance import describe_unbalanced

csv.field_size_limit(2**30)


def changes(before, after):
    """Describe the difference between two sets of facts."""
    lines = [f"- {each}" for each in before - after] + [f"+ {each}" for each in after - before]
    return "; ".join(line[:300] for line in sorted(lines)[:4])


def violations(world, call, before, after):
    """Yield (law, text) pairs for a call, given the snapshots around it."""
    effect = call.rule.effect
    if (effect is rules.TAKES and not _takes(call)) or call.is_dry_run:
        effect = rules.LOOKS
    if call.outcome == BROKEN:
        yield 4, f"an internal error: {str(call.output)[:300]}"
    stopped = re.search(r"moved so far: ([1-9]\d*)", str(call.output))
    # A list of moves repeats the errors of earlier ones.
    if stopped and effect is not rules.LOOKS:
        yield from _stopped_move(int(stopped[1]), before, after)
    elif after != before and (call.outcome == REFUSED or effect is rules.LOOKS):
        difference = changes(before.facts(), after.facts())
        law, cause = (1, "looking") if call.outcome == OK else (4, "a refusal")
        yield law, f"{cause} changed: {difference}"
    yield from ((5, text) for text in describe_unbalanced(after.ledgers))
    yield from _outside(call, before, after)
    if call.forecast is not None:
        found = plans.differences(world, call.forecast, call.outcome != OK, before, after)
        yield from ((6, text) for text in found)
    if call.outcome == OK and effect is rules.CREATES:
        yield from _missing_result(call, after)
    lost = _lost(before, after)
    if call.outcome == OK and call.rule.effect is rules.TAKES:
        yield from _cut_bodies(world, call, lost)
    if wrong := [each for each in lost if not _may_destroy(call, effect, each, after)]:
        yield 5, f"destroyed {len(wrong)} messages, such as {wrong[0]}"


def _stopped_move(count, before, after):
    """A move that stops is no refusal, but must have changed exactly what it reports."""
    left = {each[:3] for each in before.messages} - {each[:3] for each in after.messages}
    if len(left) != count or before.definitions != after.definitions:
        yield 4, f"a move reported {count} messages: {changes(before.facts(), after.facts())}"


def _takes(call):
    given = call.arguments
    if "ackmode" in given:
        return not str(given["ackmode"]).endswith("requeue_true")
    return bool(given.get("ack") or "return_after_s" in given)


def _outside(call, before, after):
    vhost = call.vhost
    if vhost is None and call.rule.kind == "vhost" and call.rule.effect is not rules.LOOKS:
        vhost = call.arguments.get("name", "/")
    if not isinstance(vhost, str):
        return
    if before.outside(vhost) != after.outside(vhost):
        yield 3, f"changed outside: {changes(before.outside(vhost), after.outside(vhost))}"
    for other, mark in MARKS.items():
        if other != vhost and mark in str(call.output):
            yield 3, f"showed something of the virtual host {other!r}"


def _missing_result(call, after):
    kind, name = call.rule.kind, _name_in_effect(call)
    vhost = {"user": BROKER, "global": BROKER, "vhost": name}.get(kind, call.vhost)
    if (vhost, kind, name) not in after.definitions:
        yield 4, f"succeeded, but there is no {kind} {name!r}"


def _name_in_effect(call):
    """Return the name of a call's object. RabbitMQ strips line ends from those of AMQP."""
    name = call.arguments.get("name")
    is_stripped = isinstance(name, str) and call.rule.kind in ("queue", "exchange")
    return strip_line_ends(name) if is_stripped else name


def _lost(before, after):
    """Return the messages of which a virtual host has fewer copies than before."""
    missing = Counter((each.vhost, each.id) for each in before.messages if each.id)
    missing -= Counter((each.vhost, each.id) for each in after.messages)
    places = {each[:3] for each in after.messages}
    return [x for x in before.messages if (x.vhost, x.id) in missing and x[:3] not in places]


def _may_destroy(call, effect, message, after):
    given = call.arguments
    if "apply" in call.text.split("{")[0] and given.get("allow_message_loss") in (True, "true"):
        return effect is not rules.LOOKS
    if effect in (rules.LOOKS, rules.CHANGES, rules.CREATES) or given.get("if_empty") is True:
        return False
    names = [_name_in_effect(call), given.get("queue"), given.get("exchange")]
    if effect is rules.LIMITS:
        # A message that is delivered early may have no route.
        is_delivered = "deliver" in call.text and message.place in names
        return is_delivered or (message.vhost, message.place) in after.limited
    if effect is rules.TAKES and (message.vhost, "queue", message.place) not in after.definitions:
        return False
    is_dead_letter_target = effect is rules.TAKES and message.place == "dead"
    return (
        message.vhost if call.rule.kind == "vhost" else message.place
    ) in names or is_dead_letter_target


def _cut_bodies(world, call, lost):
    given = call.arguments
    removed = [x.id for x in lost if x.place in (given.get("name"), given.get("queue"))]
    limit = given.get("truncate", given.get("body_bytes_max"))
    if isinstance(limit, int) and limit >= 0:
        return
    if call.form == "file":
        if [world.bodies[name] for name in removed] not in ([], [call.output]):
            yield 1, f"removed {len(removed)} messages, and wrote {len(call.output)} bytes"
    elif call.form == "table":
        for name in removed:
            body = world.bodies[name]
            forms = b64encode(body).decode(), _escaped(body.decode(errors="replace"))
            if not any(each in call.output for each in forms):
                yield 1, f"removed {len(body)} bytes, but did not print them"
    else:
        returned = dict(map(_body_of, _rows(call)))
        for name in {*removed, *returned} & {*world.bodies}:
            body, shown = world.bodies[name], returned.get(name, b"")
            # CSV and TSV escape the text of a message that stays in its queue.
            is_escaped = call.form != "json" and name not in removed and len(shown) >= len(body)
            if returned.get(name) != body and not is_escaped:
                yield 1, f"returned {len(shown)} other bytes for {len(body)}"
        if removed and b64encode(EVERY_TYPE["bytes"]).decode() not in str(call.output):
            yield 1, "removed a message, but did not return its binary header"


def _escaped(text):
    return "".join(each if each >= " " else f"\\x{ord(each):02x}" for each in text)


def _rows(call):
    if call.form == "json":
        return json.loads(call.output) if isinstance(call.output, str) else call.output
    dialect = {"delimiter": "\t", "quoting": csv.QUOTE_NONE} if call.form == "tsv" else {}
    rows = csv.DictReader(io.StringIO(call.output, newline=""), **dialect)
    return [row | {"properties": json.loads(row["properties"])} for row in rows]


def _body_of(row):
    payload, is_text = row["payload"], row["payload_encoding"] == "string"
    return row["properties"].get("message_id"), payload.encode() if is_text else b64decode(payload)
