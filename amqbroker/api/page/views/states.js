// The states of a queue's messages: their figures, blocked groups, and retries.

import { ask, get, Refusal } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bytes, counted, duration, number } from "../parts/figures.js";
import { action, attempt } from "../parts/notices.js";
import { table } from "../parts/table.js";

const GROUPS_SHOWN = 10;

// The states other than ready, by their names in the API.
export const STATES = [
  ["blocked", "Blocked", "ready, but waiting for their group"],
  ["delayed", "Delayed", "waiting for a retry"],
  ["unacknowledged", "Unacknowledged", "with a consumer"],
  ["dead_lettering", "Being dead-lettered", "until the next queue has them"],
];

// Cards for the states that most queues never have.
export const rareCards = (found) =>
  STATES.filter(([state]) => state !== "unacknowledged" && found[`messages_${state}`]).map(
    ([state, title]) => [title, number(found[`messages_${state}`])],
  );

// The messages that a purge, a deletion or a move counts. Blocked ones are among the ready ones.
export const waiting = (found) => (found.messages_ready ?? 0) + (found.messages_delayed ?? 0);

// The messages that a deletion drops as well.
export const underWay = (found) =>
  (found.messages_unacknowledged ?? 0) + (found.messages_dead_lettering ?? 0);

export const alsoLost = (count) =>
  count ? ` It also drops ${counted(count, "message")} with consumers or being dead-lettered.` : "";

export function stateTable(found) {
  const rows = STATES.filter(([state]) => found[`messages_${state}`]);
  // A node of an older version tells neither bytes nor ages.
  const age = (seconds) => typeof seconds === "number" && duration(seconds);
  const columns = [
    { title: "State", show: ([, title, meaning]) => [title, h("small", {}, meaning)] },
    { title: "Messages", n: true, show: ([state]) => number(found[`messages_${state}`]) },
    { title: "Bytes", n: true, show: ([state]) => bytes(found[`message_bytes_${state}`]) },
    { title: "Oldest", n: true, show: ([state]) => age(found[`oldest_${state}_s`]) },
  ];
  return rows.length > 0 && h("div", { key: "states" }, table(columns, rows, { keyOf: ([state]) => state }));
}

export function retryButton(source, { messages_delayed: count }) {
  const done = ({ messages }) => `${counted(messages, "message")} released for a retry.`;
  const act = () => attempt(done, () => ask("POST", `${source}/retry-now`));
  return count > 0 && h("div", { class: "row", key: "retry" }, action("Retry the delayed messages now", act));
}

export async function blockedGroups(source, { messages_blocked: count }) {
  if (!count) return null;
  const columns = [
    { title: "Blocked group", show: (one) => one.group },
    { title: "Messages", n: true, show: (one) => number(one.messages_blocked) },
  ];
  try {
    const groups = await get(`${source}/blocked-groups?count=${GROUPS_SHOWN}`);
    return h("div", { key: "groups" }, table(columns, groups, { keyOf: (one) => one.group }));
  } catch (error) {
    // The keys need read permission. The rest of the page does not.
    if (!(error instanceof Refusal)) throw error;
    return h("p", { class: "faint", key: "groups" }, `The blocked groups are not shown: ${error.message}`);
  }
}
