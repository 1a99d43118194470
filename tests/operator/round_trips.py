"""Steps that read something and write it back, edit it, copy it or delete it by its listed name.

Each step yields its violations as (law, text) pairs.
"""

import json
from copy import deepcopy
from pathlib import Path

from tests.operator.laws import changes
from tests.operator.operations import BROKEN, OK, quoted, request, run_tool
from tests.operator.world import FIXED_QUEUES, HASHES, QUEUES, VHOSTS

# For each list, the fields that make up an object's path.
PATHS = {
    "vhosts": "name",
    "users": "name",
    "permissions": "vhost user",
    "topic-permissions": "vhost user",
    "policies": "vhost name",
    "operator-policies": "vhost name",
    "parameters": "component vhost name",
    "global-parameters": "name",
    "queues": "vhost name",
    "exchanges": "vhost name",
    "bindings": "",
}
# What a typed client of RabbitMQ's API keeps of a user.
STANDARD_USER_FIELDS = ("name", "password_hash", "hashing_algorithm", "tags")
# New values for the fields of each section, wherever in an entry such a field is.
EDITS = {
    "vhosts": {"description": "edited", "tags": ["edited"], "default_queue_type": "quorum"},
    "users": {
        "password_hash": HASHES["sha"],
        "tags": ["monitoring"],
        "limits": {"max-connections": 3},
    },
    "permissions": {"read": "edited"},
    "policies": {"priority": 7},
    "queues": {"type": "classic", "x-queue-type": "classic"},
}


class RoundTrips:
    def __init__(self, world, random, folder):
        self._world, self._random, self._file = world, random, str(Path(folder, "export.json"))
        # What the current step has sent, for the report.
        self.text = ""
        self.all = {
            each.__name__: each
            for each in (
                *(self.write_back, self.edit_object, self.delete_listed, self.import_export),
                *(self.edit_export, self.copy_vhost, self.restart, self.copy_messages),
            )
        }

    def _listed(self, kind, user="guest"):
        """Return a random object that an operator may change, and its path."""
        outcome, items = request(self._world, "GET", kind, user=user)
        if outcome == BROKEN:
            raise AssertionError(f"GET {kind} is broken")
        items = [
            each
            for each in (items if outcome == OK else [])
            if each.get("name", each.get("source")) not in ("", "guest", *FIXED_QUEUES)
            and not each.get("name", "").startswith("amq.")
            and each.get("user") != "guest"
            and self._world.http("GET", quoted("permissions", each.get("vhost", "/"), "guest"))[0]
            == 200
        ]
        if not items:
            return None, ""
        item = self._random.choice(items)
        names = [item[key] for key in PATHS[kind].split()]
        if kind == "bindings":
            ends = item["source"], item["destination_type"][0], item["destination"]
            names = [item["vhost"], "e", *ends]
        self.text = f"{kind} {item!r}"
        return item, quoted(kind, *names)

    def _unchanged(self, before, outcome, output):
        if outcome != OK:
            yield 2, f"what was read is refused: {str(output)[:200]}"
        if (after := self._world.snapshot()) != before:
            yield 2, f"writing back changed: {changes(before.facts(), after.facts())}"

    def write_back(self, before):
        kind = self._random.choice([*PATHS, "users", "parameters"])
        # A policymaker does not see the passwords in a parameter.
        user = self._random.choice(("guest", "sha")) if kind == "parameters" else "guest"
        item, path = self._listed(kind, user)
        if item is None:
            return
        if kind == "users" and self._random.random() < 0.5:
            item = {key: item[key] for key in STANDARD_USER_FIELDS}
        method = "POST" if kind == "bindings" else "PUT"
        outcome, output = request(self._world, method, path, item, user)
        is_forbidden = user != "guest" and outcome != BROKEN
        yield from self._unchanged(before, OK if is_forbidden else outcome, output)

    def edit_object(self, _before):
        kind = self._random.choice(("vhosts", "users", "permissions", "policies"))
        item, path = self._listed(kind)
        if item is None:
            return
        edits = EDITS[kind] | ({"password": item["name"]} if kind == "users" else {})
        key, value = self._random.choice(sorted(edits.items()))
        self.text += f" with {key}={value!r}"
        outcome, output = request(self._world, "PUT", path, item | {key: value})
        if outcome != OK:
            yield 2, f"an edit is refused: {output}"
        elif key == "password":
            words = "authenticate_user", "--", item["name"], value
            if run_tool(self._world, "ctl", *words)[0] != OK:
                yield 2, "a new password has no effect"
        elif (found := self._world.http("GET", path)[1][key]) != value:
            yield 2, f"an edit has no effect: {key} is {found!r}"

    def delete_listed(self, before):
        kind = self._random.choice([*PATHS, "bindings", "bindings"])
        item, path = self._listed(kind)
        if item is None:
            return
        if kind == "bindings":
            path += "/" + quoted(item["properties_key"])
        outcome, output = request(self._world, "DELETE", path)
        gone = before.definitions.keys() - self._world.snapshot().definitions.keys()
        if item.get("protected_from_deletion"):
            if outcome == OK or gone:
                yield 4, "a protected virtual host was deleted"
            return
        is_gone = item["name"] in [key[2] for key in gone] if "name" in item else gone
        if outcome != OK or not (is_gone or item.get("component") == "vhost-limits"):
            yield 2, f"cannot be deleted by its listed name: {outcome} {output}"

    def _export(self, vhost):
        """Export through a random interface. Return the document, or None if that was refused."""
        tool = self._random.choice(("ctl", "rabbitmqctl", "rabbitmqadmin", "http"))
        self.text = f"{tool} export of {vhost!r}"
        if tool == "http":
            outcome, document = request(self._world, "GET", quoted("definitions", *vhost))
            return document if outcome == OK else None
        outcome, _ = run_tool(
            self._world, tool, *_transfer_words(tool, "export", vhost, self._file)
        )
        return json.loads(Path(self._file).read_bytes()) if outcome == OK else None

    def _import(self, document, vhost):
        tool = self._random.choice(("ctl", "rabbitmqctl", "rabbitmqadmin", "http"))
        self.text += f", {tool} import into {vhost!r}"
        if tool == "http":
            return request(self._world, "POST", quoted("definitions", *vhost), document)
        Path(self._file).write_text(json.dumps(document))
        return run_tool(self._world, tool, *_transfer_words(tool, "import", vhost, self._file))

    def import_export(self, before):
        vhost = self._random.choice([[], *([each] for each in VHOSTS)])
        if document := self._export(vhost):
            yield from self._unchanged(before, *self._import(document, vhost))

    def edit_export(self, _before):
        """Edit one field in the copy of an entry, and find the new value in the next export."""
        section = self._random.choice(sorted(EDITS))
        entries = [
            (entry, place, key)
            for entry in self._export([])[section]
            for place in (None, "metadata", "arguments")
            for key, value in EDITS[section].items()
            if (entry.get(place, {}) if place else entry).get(key, value) != value
            and "guest" not in entry.values()
        ]
        if not entries:
            return
        entry, place, key = deepcopy(self._random.choice(entries))
        if section == "queues":
            entry["name"] = f"copy {self._random.random()}"
        (entry[place] if place else entry)[key] = value = EDITS[section][key]
        if key == "password_hash":
            entry["hashing_algorithm"] = "rabbit_password_hashing_sha256"
        outcome, output = self._import({section: [entry]}, [])
        self.text += f" {entry!r}"
        names = {name: entry[name] for name in ("name", "vhost", "user") if name in entry}
        exported = self._world.http("GET", "definitions")[1][section]
        found = next((each for each in exported if names.items() <= each.items()), None)
        if outcome == OK and (found[place] if place else found).get(key, value) != value:
            yield 2, f"an edit of {key} has no effect: {found}"
        # The arguments of one type of queue may not suit another.
        elif outcome != OK and (section != "queues" or outcome == BROKEN):
            yield 2, f"an edit is refused: {output}"

    def copy_vhost(self, before):
        """Import an export with tighter limits into the other virtual host."""
        source, target = self._random.sample(VHOSTS, 2)
        document = self._export(self._random.choice(([source], [source], [])))
        if not document:
            return
        for policy in document["policies"]:
            policy["definition"] = {"max-length": 2}
        for section in "policies", "queues":
            document[section] = [each for each in document[section] if "mark" not in each["name"]]
        outcome, output = self._import(document, [target])
        after = self._world.snapshot()
        if outcome == BROKEN or (outcome != OK and after != before):
            yield 4, f"the import is {outcome}: {output}"
        if before.outside(target) != after.outside(target):
            yield 3, f"changed outside: {changes(before.outside(target), after.outside(target))}"
        columns = ["vhost", "name", "value"]
        for row in self._world.run("list_parameters", columns=columns):
            key = target, "shovel", row["name"]
            is_running = after.definitions.get(key, "").endswith("False)")
            is_new = after.definitions.get(key) != before.definitions.get(key)
            is_copy = row["vhost"] == target and quoted(source) in str(row["value"])
            if is_running and is_new and is_copy:
                yield 3, f"a copied shovel reads from the virtual host {source!r}"

    def copy_messages(self, before):
        """Export a queue's messages, import them into a new queue, and export that."""
        vhost, name = self._random.choice(VHOSTS), self._random.choice(list(QUEUES))
        self.text = f"{name!r} in {vhost!r}"
        outcome, lines = run_tool(self._world, "ctl", "export_messages", "-p", vhost, name)
        if self._world.snapshot() != before:
            yield 1, "an export has changed something"
        if outcome != OK:
            if (vhost, "queue", name) in before.definitions:
                yield 2, f"the export is {outcome}: {lines}"
            return
        held = sum(each[:2] == (vhost, name) for each in before.messages)
        if lines.count("\n") != held:
            yield 2, f"{held} messages became {lines.count(chr(10))} lines"
        copy = "-p", vhost, "copy"
        self._world.run(
            "declare_queue", vhost=vhost, name="copy", arguments={"x-queue-type": "classic"}
        )
        outcome, output = run_tool(self._world, "ctl", "import_messages", *copy, stdin=lines)
        if run_tool(self._world, "ctl", "export_messages", *copy) != (OK, lines):
            yield 2, f"the imported messages differ: {outcome} {output}"
        self._world.run("delete_queue", vhost=vhost, name="copy")

    def restart(self, before):
        """Check that what is durable survives a restart."""
        self.text = ""
        if self._world.is_cluster:
            return
        self._world.restart()
        after = self._world.snapshot()
        for vhost, kind, name in before.definitions.keys() - after.definitions.keys():
            is_transient = before.definitions[vhost, kind, name].startswith("(False")
            if not is_transient and kind != "binding":
                yield 4, f"the {kind} {name!r} has vanished at a restart"


def _transfer_words(tool, verb, vhost, file):
    if tool == "rabbitmqadmin":
        return [*(["-V", *vhost] if vhost else []), verb, file]
    return [f"{verb}_definitions", *(["-p", *vhost] if vhost else []), file]
