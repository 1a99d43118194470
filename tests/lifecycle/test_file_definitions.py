"""Random edits, commands, reloads and restarts on three nodes, against a model of the rule.

FILE_MODEL_SEEDS sets the number of runs.
"""

import json
import os
import signal
import time
from collections import defaultdict
from copy import deepcopy
from functools import cache
from random import Random

import pytest

from amqbroker.auth.passwords import rabbit_hash, verify
from amqbroker.config.hashes import stored_hash
from amqbroker.management.definitions.export import has_native_hash
from amqbroker.testing import broker
from tests.support.cluster.processes import SECRET, run
from tests.support.cluster.zookeeper import is_installed
from tests.support.polling import wait_until

pytestmark = pytest.mark.skipif(not is_installed(), reason="Debian's zookeeper is not installed")

NAMES = ("ann", "bob")
VALUES = {
    "password": ("p1", "p2", "p3"),
    "tag": ("administrator", "monitoring"),
    "read": ("a", "b", None),
}
FIRST = {name: {"password": "p1", "tag": "administrator", "read": "a"} for name in NAMES}
STEPS = {"edit": 4, "copy": 3, "command": 4, "reload": 6, "restart": 1}


def section(users):
    return [
        {
            "name": name,
            "password": user["password"],
            "tags": [user["tag"]],
            "permissions": {"/": {"read": user["read"]}} if user["read"] else {},
        }
        for name, user in users.items()
    ]


def write(cluster, node, **sections):
    file = cluster.folder / f"{node}.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | sections))


@cache
def password_of(stored):
    return next(each for each in VALUES["password"] if verify(stored, each.encode()))


def exported(node):
    return json.loads(run(node, "export_definitions"))


def has_only_argon2(node):
    return all(map(has_native_hash, exported(node)["users"]))


def users_on(node):
    found = exported(node)
    reads = {each["user"]: each["read"] for each in found["permissions"]}
    return {
        each["name"]: {
            "password": password_of(stored_hash(each["password_hash"])),
            "tag": each["tags"][0],
            "read": reads.get(each["name"]),
        }
        for each in found["users"]
    }


class Model:
    """The cluster's users, each node's file, and what the node has last read from it."""

    def __init__(self, cluster, random):
        self.cluster, self.random = cluster, random
        self.users, self.latest_edits = deepcopy(FIRST), {}
        self.files = {node: deepcopy(FIRST) for node in "abc"}
        self.loaded = deepcopy(self.files)
        # For each node and field, the edits that the node has yet to read.
        self.unread = {node: defaultdict(list) for node in self.files}

    def change(self, users):
        """Add, remove or change a user, and return the equivalent commands."""
        name, field = self.random.choice(NAMES), self.random.choice([*VALUES, "remove"])
        if name not in users:
            users[name] = {"password": "p1", "tag": "monitoring", "read": None}
            return [("add_user", name, "p1"), ("set_user_tags", name, "monitoring")]
        if field == "remove":
            del users[name]
            return [("delete_user", name)]
        value = self.random.choice([each for each in VALUES[field] if each != users[name][field]])
        users[name][field] = value
        if field == "read":
            return [
                ("set_permissions", name, "", "", value) if value else ("clear_permissions", name)
            ]
        return [("change_password" if field == "password" else "set_user_tags", name, value)]

    def is_new_edit(self, node, key, old, new):
        unread = self.unread[node][key]
        if self.latest_edits.get(key, ...) == new:
            unread.clear()
        elif new in unread:
            del unread[: unread.index(new) + 1]
        elif old != new:
            self.latest_edits[key] = new
            for each in self.unread.values():
                each[key].append(new)
            unread.clear()
            return True
        return False

    def load(self, node):
        for name in NAMES:
            old, new = self.loaded[node].get(name, {}), self.files[node].get(name, {})
            if self.is_new_edit(node, name, bool(old), bool(new)):
                self.users.setdefault(name, dict(new)) if new else self.users.pop(name, None)
            for field in VALUES:
                is_new = self.is_new_edit(node, (name, field), old.get(field), new.get(field))
                if is_new and new and name in self.users:
                    self.users[name][field] = new[field]
        self.loaded[node] = deepcopy(self.files[node])

    def edit(self, node):
        self.change(self.files[node])

    def copy(self, node):
        self.files = {each: deepcopy(self.files[node]) for each in self.files}

    def command(self, node):
        for words in self.change(self.users):
            run(self.cluster.nodes[node], *words)

    def reload(self, node):
        before, file = deepcopy(self.users), self.files[node]
        write(self.cluster, node, users=section(file))
        result = json.loads(run(self.cluster.nodes[node], "reload", "--json"))
        self.load(node)
        assert users_on(self.cluster.nodes[node]) == self.users
        for name in NAMES:
            user = self.users.get(name)
            assert (name in str(result.get("applied"))) == (before.get(name) != user)
            if name in file:
                assert (name in str(result.get("differences"))) == (file[name] != user)
            elif user and self.latest_edits.get(name):
                assert name in str(result["differences"])

    def restart(self, node):
        self.cluster.start(node, sections={"users": section(self.files[node])})
        self.load(node)
        # Commands are refused until every node knows the controller.
        for each in self.cluster.nodes.values():
            wait_until(
                lambda each=each: "amqbroker:" not in run(each, "add_vhost", "x", code=None),
                "a controller",
            )


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(int(os.environ.get("FILE_MODEL_SEEDS", "1"))))
def test_the_users_follow_the_model(cluster, seed):
    cluster.start_all(sections={"users": section(FIRST)}, demote_lagging_nodes=False)
    model = Model(cluster, Random(seed))
    for step in model.random.choices(list(STEPS), list(STEPS.values()), k=50):
        node = model.random.choice("abc")
        print(step, node, model.files[node], model.users)
        getattr(model, step)(node)
        assert users_on(cluster.nodes[model.random.choice("abc")]) == model.users
    assert has_only_argon2(cluster.nodes["a"])


@pytest.mark.long
def test_a_new_node_with_an_old_file_restores_nothing(cluster):
    a = cluster.start("a", sections={"users": section(FIRST)})
    run(a, "delete_user", "bob")
    run(a, "change_password", "ann", "p2")
    before = exported(a)
    output = run(cluster.start("b", sections={"users": section(FIRST)}), "reload")
    assert "user 'bob' is in the file, but not in the cluster" in output
    assert "user 'ann' differs from the file in: password" in output
    assert exported(a) == before


@pytest.mark.long
def test_a_fast_hash_of_the_files_password_is_replaced(cluster):
    a = cluster.start("a", sections={"users": section(FIRST)})
    run(a, "delete_user", "ann")
    run(a, "add_user", "ann", "--pre-hashed-password", rabbit_hash(b"p1", b"salt"))
    a = cluster.start("a", sections={"users": section(FIRST)})
    assert has_only_argon2(a)
    run(a, "authenticate_user", "ann", "p1")


@pytest.mark.long
def test_sighup_applies_a_removal(cluster):
    a = cluster.start("a", sections={"users": section(FIRST)})
    write(cluster, "a", users=section(FIRST)[:1])
    os.kill(json.loads(run(a, "status", "--json"))["pid"], signal.SIGHUP)
    a.expect_log("deleted user 'bob'")
    assert list(users_on(a)) == ["ann"]


@pytest.mark.long
def test_an_edit_before_a_restart_takes_effect(cluster):
    cluster.start("a", sections={"users": section(FIRST)})
    a = cluster.start("a", sections={"users": section(FIRST)[:1]})
    a.expect_log("deleted user 'bob'")
    assert list(users_on(a)) == ["ann"]


@pytest.mark.nightly
def test_a_node_records_its_file_before_it_is_ready(cluster, tmp_path, monkeypatch):
    write_now = os.writev

    def write_slowly(descriptor, chunks):
        # This simulates a slow disk. The test does not wait for it.
        time.sleep(0.2)
        return write_now(descriptor, chunks)

    monkeypatch.setattr(os, "writev", write_slowly)
    settings = {"name": cluster.name, "node": "a", "bind": "127.0.0.1:0", "secret": SECRET}
    settings["zookeeper"] = {"hosts": cluster.hosts}
    with broker(data_dir=tmp_path / "a", cluster=settings, users=section(FIRST)):
        journal = b"".join(path.read_bytes() for path in (tmp_path / "a").glob("journal-*"))
    assert b'["user", "bob"]' in journal
