// Moving messages to another queue, and replaying dead letters to their original queues.

import { openDialog } from "../components/dialogs.js";
import { button, card, count, status } from "../components/elements.js";
import { valuesOf } from "../components/forms.js";
import { table } from "../components/table.js";
import { perform } from "../components/toasts.js";
import { ask, get, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { path } from "../lib/paths.js";
import { parseHeaders } from "./publish.js";

const TONES = { running: "info", waiting: "warning", done: "ok", failed: "critical", interrupted: "critical" };
const MOVABLE_STATES = ["ready", "blocked", "delayed", "scheduled"];
const COUNT_MS = 1000;
const DEBOUNCE_MS = 300;
// The most original queues that the count looks up.
const ORIGINS_MAX = 20;

const DESTINATIONS = new Map([
  ["", "Original queues"],
  ["(delete)", "None: deleted"],
]);

const COLUMNS = [
  { title: "Destination", className: "name", cell: ({ destination }) => DESTINATIONS.get(destination) ?? destination },
  {
    title: "State",
    cell: (move) => [
      move.state === "done" && move.reason ? status("incomplete", "warning") : status(move.state, TONES[move.state]),
      move.skipped > 0 && !move.reason && h("small", {}, "Only a dead letter whose original queue exists can be replayed."),
      [move.reason, move.warning].map((text) => text && h("small", {}, text)),
    ],
  },
  { title: "Messages", numeric: true, cell: (move) => count(move.moved) },
  { title: "Skipped", numeric: true, cell: (move) => count(move.skipped) },
  { title: "Remaining", numeric: true, cell: (move) => count(move.left) },
];

export function movesCard(moves, resource) {
  const isActive = moves.some(({ state }) => state === "running" || state === "waiting");
  const stop = () => perform(() => request("DELETE", `${resource}/move`).then(() => "Move stopped."));
  const actions = isActive && button("Stop move", stop);
  return moves.length > 0 && card("Recent moves and deletions", table("Moves", COLUMNS, moves, { keyOf: () => "" }), actions);
}

function filterOf({ reason, origin, headers }) {
  const required = parseHeaders(headers);
  return {
    ...(reason && { reason }),
    ...(origin && { died_in: origin }),
    ...(required.length && { headers: Object.fromEntries(required) }),
  };
}

async function isGone(vhost, name) {
  try {
    await get(`queues/${path(vhost, name)}?columns=name`);
    return false;
  } catch (error) {
    if (error.status === 404) return true;
    throw error;
  }
}

const sumOf = (groups) => groups.reduce((sum, { messages }) => sum + messages, 0);

// Describe the replay of the dead letters in `groups`, and of `other` ones from unknown queues.
async function describeReplay({ vhost, name }, groups, other, isPartial) {
  const sorted = groups.filter(({ value }) => value && value !== name).sort((a, b) => b.messages - a.messages);
  const checked = sorted.slice(0, ORIGINS_MAX);
  const areGone = await Promise.all(checked.map(({ value }) => isGone(vhost, value)));
  const gone = checked.filter((_, position) => areGone[position]);
  const isBound = isPartial || other > 0 || sorted.length > checked.length;
  const text = `${isBound ? "At least " : ""}${plural(sumOf(checked) - sumOf(gone), "dead letter")} will be replayed.`;
  if (!gone.length) return text;
  const names = gone.map(({ value }) => `'${value}'`).join(", ");
  return `${text} ${plural(sumOf(gone), "dead letter")} will stay, because the original queue is gone (${names}).`;
}

async function describeMatches({ vhost, name }, values) {
  try {
    const where = { ...filterOf(values), state: MOVABLE_STATES };
    const page = await ask(`search/${path(vhost)}/count`, { queue: name, where, by: "died_in", time_limit_ms: COUNT_MS });
    const total = sumOf(page.groups) + page.other;
    const isPartial = page.cursor || page.problems.length > 0;
    if (isPartial && !total) return `The number of messages is unknown. ${page.problems.join(" ")}`;
    if (!values.destination) return await describeReplay({ vhost, name }, page.groups, page.other, isPartial);
    return `${isPartial ? "At least " : ""}${plural(total, "message")} will be moved.`;
  } catch (error) {
    return `The number of messages is unknown: ${error.message}`;
  }
}

// Keep the form's count of matching messages up to date.
function showCount(queue, form) {
  const line = form.querySelector("#move-count");
  let timer = 0;
  form.oninput = () => {
    clearTimeout(timer);
    line.textContent = "Counting…";
    const own = setTimeout(async () => {
      const text = form.isConnected && (await describeMatches(queue, valuesOf(form)));
      if (own === timer) line.textContent = text;
    }, DEBOUNCE_MS);
    timer = own;
  };
  form.oninput();
}

const moveDialog = (resource) => ({
  title: "Move or replay messages",
  label: "Move",
  fields: [
    {
      name: "destination",
      label: "Destination queue",
      hint: "Leave empty to replay dead letters to their original queues.",
      errors: /queue|destination/,
    },
    {
      name: "reason",
      label: "Messages to move",
      half: true,
      choices: [
        ["", "All messages"],
        ["rejected", "Dead letters: rejected"],
        ["expired", "Dead letters: expired"],
        ["maxlen", "Dead letters: length limit exceeded"],
        ["delivery_limit", "Dead letters: delivery limit exceeded"],
      ],
    },
    { name: "origin", label: "Only dead letters from queue", placeholder: "Any queue", half: true },
    {
      name: "headers",
      label: "Only messages with headers",
      hint: 'One header per line. Values are parsed as JSON if possible. Celery tasks have "task" and "id" headers.',
      type: "textarea",
      placeholder: "task: mail.send",
      errors: /\bheaders?\b/,
    },
    {
      name: "rate",
      label: "Rate limit (messages per second)",
      placeholder: "Unlimited",
      type: "number",
      min: 1,
      half: true,
      errors: /\brate\b/,
    },
    h("p", { id: "move-count", role: "status" }),
  ],
  async submit(values) {
    const [{ destination, rate }, where] = [values, filterOf(values)];
    await request("POST", `${resource}/move`, {
      destination,
      wait: false,
      ...(rate && { rate: Number(rate) }),
      ...(Object.keys(where).length && { where }),
    });
    return "Move started.";
  },
});

export const moveButton = (queue, resource) =>
  button("Move or replay", () => showCount(queue, openDialog(moveDialog(resource))), { icon: "move" });
