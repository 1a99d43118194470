// The known arguments of queues and settings of policies, as fields of a form.

import { h } from "./dom.js";
import { numberIn, parse, shown, typed, write } from "./exact.js";
import { field } from "./forms.js";

// `holds` tells whether a field gives a value back unchanged. An empty field means "not set", so it
// cannot hold an empty text.
const TEXT = { read: (text) => text, holds: (value) => write(value)[0] === '"' && value !== "" };
const NUMBER = { read: numberIn, holds: (value) => /^-?\d/.test(write(value)), kind: "number", step: "any" };
const FLAG = { read: parse, holds: (value) => typeof value === "boolean", choices: ["", "true", "false"] };
const oneOf = (...choices) => ({ ...TEXT, choices: ["", ...choices] });

// What each is for: q for queues (there it begins with `x-`), p for policies, o for those of operators.
const SETTINGS = [
  ["message-ttl", "qpo", "milliseconds until a message expires", NUMBER],
  ["expires", "qpo", "milliseconds until an unused queue is deleted", NUMBER],
  ["max-length", "qpo", "messages at most", NUMBER],
  ["max-length-bytes", "qpo", "bytes of messages at most", NUMBER],
  ["overflow", "qpo", "what a full queue does", oneOf("drop-head", "reject-publish", "reject-publish-dlx")],
  ["dead-letter-exchange", "qp", 'gets rejected and expired messages; set "" under Others', TEXT],
  ["dead-letter-routing-key", "qp", "instead of the key of the message", TEXT],
  ["dead-letter-strategy", "qp", "if dead letters are refused", oneOf("at-least-once", "at-most-once")],
  ["delivery-limit", "qpo", "redeliveries until a message is a dead letter", NUMBER],
  [
    "delayed-retry-type",
    "qpo",
    "which messages wait before the next attempt",
    oneOf("all", "failed", "returned", "disabled"),
  ],
  ["delayed-retry-min", "qpo", "milliseconds before the second attempt", NUMBER],
  ["delayed-retry-max", "qpo", "milliseconds at most", NUMBER],
  ["delayed-retry-multiplier", "qpo", "each wait is so many times as long", NUMBER],
  ["consumer-timeout", "qp", "milliseconds for an acknowledgement", NUMBER],
  ["max-priority", "q", "highest priority of messages, up to 255", NUMBER],
  ["single-active-consumer", "q", "one consumer at a time gets messages", FLAG],
  ["group-header", "q", "header with the key of a group, whose messages stay in order", TEXT],
  ["group-limit", "qpo", "messages of a group that are out at once", NUMBER],
  ["message-deduplication", "qp", "messages that come again are dropped", FLAG],
  ["deduplication-header", "q", "header with the id of a message", TEXT],
  ["cache-ttl", "qp", "milliseconds for which ids are remembered", NUMBER],
  ["cache-size", "qp", "ids at most", NUMBER],
  ["alternate-exchange", "p", "gets what an exchange cannot route", TEXT],
  ["ha-mode", "po", "copies of classic queues on other nodes", oneOf("exactly", "all")],
  ["ha-params", "po", "how many nodes, for exactly", NUMBER],
  ["min-in-sync", "po", "copies that a publish needs", NUMBER],
  ["replication", "po", "whether confirms wait for the copies", oneOf("sync", "async")],
];
// No other field of a form has a name like this.
const PREFIX = "setting ";

function knownFor(use) {
  const start = use === "q" ? "x-" : "";
  return SETTINGS.filter(([, uses]) => uses.includes(use)).map(([name, , help, how]) => [
    start + name,
    help,
    how,
  ]);
}

// Fields for all that is known, with the values that are given. A value that its field cannot hold
// is among the others, as JSON.
export function settingFields(use, given = {}) {
  const others = { ...given };
  const fields = knownFor(use).map(([name, help, { read, holds, ...how }]) => {
    const isHeld = name in given && holds(given[name]);
    const value = isHeld ? shown(given[name]) : "";
    if (isHeld) delete others[name];
    return field({
      ...how,
      name: PREFIX + name,
      label: [name, h("small", {}, help)],
      value,
      about: new RegExp(`${name}\\b(?!-)`),
    });
  });
  const rest = Object.keys(others).length ? write(others) : "";
  const more = {
    name: "others",
    label: "Others, as JSON",
    kind: "textarea",
    value: rest,
    about: /JSON|\barg|setting/,
  };
  return h("div", { class: "settings" }, fields, field(more));
}

// The settings that are typed into the fields.
export function settingsIn(use, values) {
  const found = typed(values.others);
  for (const [name, , { read }] of knownFor(use)) {
    if (values[PREFIX + name]) found[name] = read(values[PREFIX + name]);
  }
  return found;
}
