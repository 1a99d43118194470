// Shows a plan: the broker's answer to what some requests would do (`POST /api/plan`).

import { h } from "../lib/dom.js";
import { capitalize, number, plural } from "../lib/format.js";
import { isObject, stringify } from "../lib/json.js";
import { badge, code, muted, notice } from "./elements.js";
import { VHOST_COLUMN, table } from "./table.js";

const ROWS_MAX = 50;
const NAMES_MAX = 5;

const sum = (rows, field) => rows.reduce((total, row) => total + (row[field] ?? 0), 0);
export const isDeadEnd = ({ code: kind }) => kind === "dead_end";
const setsOption = (plan, key) => plan.queues.some(({ options }) => (options[key]?.new ?? null) !== null);

// Return the amount of each kind of harm that a plan does.
export const harmOf = (plan) => ({
  ...plan.totals,
  waiting: sum(plan.losses, "waiting"),
  deadEnds: plan.warnings.filter(isDeadEnd).length,
  consumers: sum(plan.losses, "consumers") + sum(plan.consumers, "count"),
  connections: plan.connections.length,
  queues: plan.queues.length,
  warnings: plan.warnings.length,
});

const sentence = (text) => capitalize(text.replace(/\.?$/, "."));
const texts = (items, noun) => [
  ...items.slice(0, ROWS_MAX).map(({ text }) => sentence(text)),
  items.length > ROWS_MAX && `${plural(items.length - ROWS_MAX, noun)}.`,
];
const lines = (items) => items.filter(Boolean).map((line) => h("span", { class: "line" }, line));
const noticeOf = (tone, items) => items.some(Boolean) && notice(tone, lines(items));

function notices(plan) {
  const { dropped, dead_lettered: deadLettered, waiting, unknown, consumers, connections } = harmOf(plan);
  const qualifier = unknown ? "At least " : plan.losses.some((row) => row.is_estimate) ? "About " : "";
  const held = sum(plan.losses, "unacknowledged");
  const later = sum(plan.losses, "later");
  const others = plan.warnings.filter((each) => !isDeadEnd(each));
  const deadEnds = plan.warnings.filter(isDeadEnd);
  const losses = [
    dropped > 0 && `${qualifier}${plural(dropped, "message")} will be dropped${held ? `, including ${number(held)} in flight` : ""}.`,
    deadLettered > 0 && `${qualifier}${plural(deadLettered, "message")} will be dead-lettered.`,
    waiting > 0 && `${qualifier}${plural(waiting, "message")} will wait as dead letters, because no queue takes them.`,
    later > 0 && `${number(later)} of these will go only when a timer ends or a consumer stops.`,
    unknown > 0 &&
      `The losses of ${plural(unknown, "queue")} are unknown, because a node is down or slow, a queue is in another broker, ` +
        "or because dead letters may displace messages.",
    ...texts(deadEnds, "more route"),
  ];
  const warnings = [
    ...texts(others, "more warning"),
    consumers > 0 && `${plural(consumers, "consumer")} will be cancelled.`,
    connections > 0 && `${plural(connections, "connection")} will be closed.`,
    setsOption(plan, "expires") && "With expires, a queue that stays unused is deleted with its messages.",
  ];
  const hints = [
    !losses.some(Boolean) && "No message is dropped or dead-lettered now.",
    setsOption(plan, "message-ttl") && "The TTL applies only to new messages. Queued messages keep their deadlines.",
  ];
  return [noticeOf("critical", losses), noticeOf("warning", warnings), noticeOf("info", hints)];
}

const counted = (title, field) => ({
  title,
  numeric: true,
  cell: (row) => (row[field] === null ? badge("Unknown", "critical") : `${row.is_estimate && row[field] ? "≈ " : ""}${number(row[field])}`),
  visible: (rows) => rows.some((row) => row[field] !== 0 && field in row),
});

const LOSS_COLUMNS = [
  { title: "Queue", cell: ({ name, kind }) => [name, kind !== "queue" && [" ", badge(kind)]] },
  VHOST_COLUMN,
  counted("Dropped", "dropped"),
  counted("Dead-lettered", "dead_lettered"),
  counted("Waiting", "waiting"),
  counted("Consumers", "consumers"),
];

const shown = (value) => (value === null || value === undefined ? muted("none") : code(value));
const transition = (before, after) => [shown(before), " → ", shown(after)];

const winnerColumn = (title, field) => ({
  title,
  cell: ({ [field]: { old, new: next } }) => (old === next ? [shown(old), old !== null && muted(" still wins")] : transition(old, next)),
  visible: (rows) => rows.some((row) => row[field].old !== null || row[field].new !== null),
});

const optionChange = ([key, { old, new: next }]) =>
  h("div", {}, `${key}: `, next === null ? [code(old), " ", badge("lost", "warning")] : transition(old, next));

const optionCount = (row) => Object.keys(row.options).length;
const lostCount = (row) => Object.values(row.options).filter((option) => option.new === null).length;

// Return one row for all queues with the same effect, so that a rare effect is not crowded out.
function effectsOf(queues) {
  const groups = Map.groupBy(queues, (row) => stringify({ ...row, name: "" }));
  const rows = [...groups.values()].map((group) => ({ ...group[0], names: group.map(({ name }) => name) }));
  return rows.sort((a, b) => lostCount(b) - lostCount(a) || optionCount(b) - optionCount(a));
}

const nameList = ({ names }) => [
  names.slice(0, NAMES_MAX).join(", "),
  names.length > NAMES_MAX && muted(` and ${number(names.length - NAMES_MAX)} more`),
];

const QUEUE_COLUMNS = [
  { title: "Queues", className: "names", cell: nameList },
  VHOST_COLUMN,
  winnerColumn("Policy", "policy"),
  winnerColumn("Operator policy", "operator_policy"),
  { title: "Options", cell: (row) => (optionCount(row) ? Object.entries(row.options).map(optionChange) : muted("Unchanged")) },
];

const clientColumns = (title, field) => [
  { title, cell: (row) => row[field] },
  VHOST_COLUMN,
  { title: "User", cell: (row) => row.user },
];

// The tone of each action. The rows are in this order, so that what is overwritten comes first.
const ACTIONS = new Map([
  ["change", "warning"],
  ["delete", "critical"],
  ["create", "ok"],
]);

function objectOf({ section, name, old, new: next }) {
  const { source, routing_key: key, component } = next ?? old;
  const noun = component ?? section.replace(/ies$/, "y").replace(/s$/, "").replace("vhost", "virtual host");
  const label = muted(`${capitalize(noun.replace(/[_-]/g, " "))} `);
  return section === "bindings" ? [label, `${source} → ${name} `, code(key)] : [label, name];
}

function differences(key, before = null, after = null) {
  const isSame = (name) => stringify(before[name] ?? null) === stringify(after[name] ?? null);
  const keys = isObject(before) && isObject(after) ? Object.keys({ ...before, ...after }).filter((name) => !isSame(name)) : [];
  if (keys.length) return keys.map((name) => differences(name, before[name], after[name]));
  // The broker hides secrets, so a value can change and still look the same.
  return h("div", {}, `${key}: `, stringify(before) === stringify(after) ? "changes" : transition(before, after));
}

const CHANGE_COLUMNS = [
  { title: "Action", className: "nowrap", cell: ({ action }) => badge(capitalize(action), ACTIONS.get(action)) },
  { title: "Object", cell: objectOf },
  { ...VHOST_COLUMN, visible: (rows) => rows.some(({ vhost }) => vhost !== null && vhost !== "/") },
  {
    title: "Changes",
    cell: (row) => row.fields?.map((field) => differences(field, row.old[field], row.new[field])),
    visible: (rows) => rows.some((row) => row.fields),
  },
];

const section = (title, columns, rows, isOpen = true, total = number(rows.length)) =>
  rows.length > 0 &&
  h(
    "details",
    { open: isOpen },
    h("summary", {}, title, h("span", { class: "total" }, total)),
    table(title, columns, rows.slice(0, ROWS_MAX)),
    rows.length > ROWS_MAX && h("small", {}, `${number(rows.length - ROWS_MAX)} more are not listed.`),
  );

function changesSection(changes, isOpen) {
  const groups = [...ACTIONS.keys()].map((action) => [action, changes.filter((row) => row.action === action)]);
  const total = groups.filter(([, rows]) => rows.length).map(([action, rows]) => `${number(rows.length)} to ${action}`);
  return section("Definitions", CHANGE_COLUMNS, groups.flatMap(([, rows]) => rows), isOpen, total.join(", "));
}

const lossOf = (row) => (row.dropped === null ? Number.MAX_SAFE_INTEGER : row.dropped + row.dead_lettered);

// Long lists are cut off, so each starts with its worst rows.
export function planView(plan, { listsChanges } = {}) {
  return [
    notices(plan),
    section("Losses", LOSS_COLUMNS, plan.losses.toSorted((a, b) => lossOf(b) - lossOf(a))),
    section("Affected queues", QUEUE_COLUMNS, effectsOf(plan.queues), true, number(plan.queues.length)),
    section("Consumers that lose access", [...clientColumns("Queue", "queue"), counted("Consumers", "count")], plan.consumers),
    section("Connections that end", clientColumns("Connection", "name"), plan.connections),
    listsChanges && !plan.changes.length && h("p", {}, "Nothing changes: the broker already has these definitions."),
    changesSection(plan.changes, Boolean(listsChanges)),
  ];
}
