// The Messages tab of a queue. Browsing messages does not change them.

import { button, card, count, emptyState, link, tabs } from "../components/elements.js";
import { querySelect } from "../components/list.js";
import { table } from "../components/table.js";
import { perform } from "../components/toasts.js";
import { ApiError, get, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, duration, plural } from "../lib/format.js";
import { PREVIEW_BYTES } from "../lib/payload.js";
import { refresh, url } from "../lib/router.js";
import { decodeMessage, messageRow } from "./message.js";
import { STATES, bytesIn, countIn } from "./message-states.js";

const DEFAULT_COUNT = 20;
const COUNTS = [
  ["", `First ${DEFAULT_COUNT}`],
  ["50", "First 50"],
  ["100", "First 100"],
];
const GROUPS_MAX = 10;
const GROUP_ARGUMENT = "x-group-header";

// Polling reuses the fetched messages, so that they do not change while the user reads them.
// Navigation and every explicit refresh discard them.
let snapshot = null;
for (const event of ["hashchange", "refresh"]) addEventListener(event, () => (snapshot = null));

async function fetchMessages(resource, state, limit) {
  const messages = await request("POST", `${resource}/get`, {
    count: limit,
    ackmode: "ack_requeue_true",
    encoding: "auto",
    truncate: PREVIEW_BYTES,
    // Without a state the API returns ready and blocked messages, which matches the ready count.
    state: state === "ready" ? "" : state,
  });
  return Promise.all(messages.map(decodeMessage));
}

// Message contents need read permission, which the rest of the page does not.
const orExplanation = (content) =>
  content.catch((error) => {
    if (!(error instanceof ApiError)) throw error;
    return emptyState(`Not available: ${error.message}`);
  });

async function messageList(queue, resource, state, query) {
  const limit = Number(COUNTS.find(([value]) => value === query.get("count"))?.[0]) || DEFAULT_COUNT;
  const id = `${resource} ${state.id} ${limit}`;
  if (snapshot?.id !== id || !snapshot.messages.length) {
    snapshot = { id, key: Symbol(), messages: await fetchMessages(resource, state.id, limit) };
  }
  const { key, messages } = snapshot;
  if (!messages.length) return emptyState("No messages in this state.");
  const rows = messages.map((message, index) =>
    messageRow(message, index, queue.vhost, queue.arguments[GROUP_ARGUMENT]),
  );
  return h("div", { key, frozen: true }, rows);
}

const GROUP_COLUMNS = [
  { title: "Group", className: "name", cell: ({ group }) => group },
  { title: "Blocked messages", numeric: true, cell: (row) => count(row.messages_blocked) },
];

async function blockedGroups(resource) {
  const groups = await get(`${resource}/blocked-groups?count=${GROUPS_MAX}`);
  const hint = "The message that blocks a group is listed under Unacknowledged, Delayed or Dead-lettering.";
  return [
    table("Blocked groups", GROUP_COLUMNS, groups, { keyOf: ({ group }) => group }),
    h("p", { class: "card-footer" }, hint),
  ];
}

const DELIVERY_COLUMNS = [
  {
    title: "Channel",
    className: "name",
    cell: ({ channel_name: name }) =>
      name ? link(["connections", name.replace(/ \(\d+\)$/, "")], name) : "HTTP or internal client",
  },
  { title: "Consumer tag", cell: (row) => row.consumer_tag || "basic.get" },
  { title: "Exchange", cell: (row) => (row.exchange === null ? "(on disk)" : row.exchange || "(default)") },
  { title: "Routing key", cell: (row) => row.routing_key },
  { title: "Redelivered", cell: (row) => (row.redelivered ? "Yes" : "No") },
  { title: "Age", numeric: true, cell: (row) => duration(row.age_s) },
  { title: "Size", numeric: true, cell: (row) => bytes(row.payload_bytes) },
];

const deliveries = async (resource) =>
  table("Deliveries", DELIVERY_COLUMNS, await get(`${resource}/unacknowledged`), { keyOf: () => "" });

function retryButton(resource) {
  const retry = async () =>
    `Released ${plural((await request("POST", `${resource}/retry-now`)).messages, "message")} for retry.`;
  return button("Retry all now", () => perform(retry), { icon: "play" });
}

export async function messagesTab(queue, resource, query) {
  const state = STATES.find(({ id }) => id === query.get("state")) ?? STATES[0];
  const total = countIn(queue, state.id);
  const links = STATES.map(({ id, label }) => ({
    id,
    label,
    total: countIn(queue, id) ?? undefined,
    href: url(["queues", queue.vhost, queue.name], { tab: "messages", state: id }),
  }));
  const [messages, groups, held] = await Promise.all([
    orExplanation(messageList(queue, resource, state, query)),
    state.id === "blocked" && total > 0 && orExplanation(blockedGroups(resource)),
    state.id === "unacknowledged" && total > 0 && orExplanation(deliveries(resource)),
  ]);
  const size = total > 0 && bytes(bytesIn(queue, state.id));
  const controls = [
    state.id === "delayed" && total > 0 && retryButton(resource),
    querySelect("count", "Number of messages", COUNTS, query),
    button("Refresh", refresh, { icon: "refresh" }),
  ];
  return [
    h(
      "div",
      { class: "page-header" },
      tabs("Message state", links, state.id, "segmented"),
      h("div", { class: "actions", key: state.id }, controls),
    ),
    groups && card("Largest blocked groups", groups),
    card("", [
      messages,
      h(
        "p",
        { class: "card-footer" },
        h("span", {}, state.meaning),
        size && h("span", {}, `${plural(total, "message")}, ${size}`),
      ),
    ]),
    held && card("Deliveries", held),
  ];
}
