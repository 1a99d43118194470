// Shovels, federation links and federation upstreams.

import { confirmAction, dialogButton } from "../components/dialogs.js";
import { badge, button, card, count, link, muted, stats, status } from "../components/elements.js";
import { confirmDeletion } from "../components/review.js";
import { VHOST_COLUMN, actionsColumn, table } from "../components/table.js";
import { perform } from "../components/toasts.js";
import { get, hasRole, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalize, duration, number, rate } from "../lib/format.js";
import { path } from "../lib/paths.js";
import { isSelected, scoped } from "../lib/router.js";
import { SHOVEL, UPSTREAM, linkDialog, localVhost, parameterPath } from "./link-forms.js";

// The label and tone of each state.
const STATES = {
  running: ["running", "ok"],
  starting: ["starting", "info"],
  blocked: ["blocked", "warning"],
  terminated: ["failed", "critical"],
  paused: ["paused", ""],
};

// The broker reports only a counter, so the rate is computed from two polls.
const RATE_PERIOD_MS = { min: 2000, max: 30000 };
let samples = new Map();

function nextSample(previous, forwarded, time) {
  const elapsed = time - previous?.time;
  // The counter starts at zero again when the link restarts.
  if (!previous || forwarded < previous.forwarded || elapsed > RATE_PERIOD_MS.max) return { forwarded, time };
  if (elapsed < RATE_PERIOD_MS.min) return previous;
  return { forwarded, time, rate: ((forwarded - previous.forwarded) * 1000) / elapsed };
}

function withRates(rows) {
  const time = performance.now();
  samples = new Map(rows.map(({ id, forwarded }) => [id, nextSample(samples.get(id), forwarded, time)]));
  return rows.map((row) => ({ ...row, rate: samples.get(row.id).rate }));
}

const optional = (value, format) => (value === null || value === undefined ? muted("–") : count(value, format));

const reason = (text) => text && h("small", { class: "link-reason" }, capitalize(text));

function brokerOf(uri, implied) {
  const vhost = localVhost(uri, implied);
  return vhost ? `Local, virtual host ${vhost}` : uri.replace(/^amqps?:\/\//, "");
}

// One end of a link: a queue or an exchange, above the broker that has it.
function end(uri, queue, exchange, impliedVhost = "/") {
  if (!uri) return muted("–");
  const other = exchange === undefined ? muted("Original exchange") : [exchange || "amq.default", " ", badge("exchange")];
  return [queue ?? other, h("small", { title: uri }, brokerOf(uri, impliedVhost))];
}

const STATE_COLUMN = {
  title: "State",
  cell: (row) => [
    status(...(STATES[row.state] ?? [row.state])),
    row.state === "blocked" && row.waiting_s >= 1 && muted(` for ${duration(row.waiting_s)}`),
    reason(row.reason),
  ],
};

const PROGRESS_COLUMNS = [
  {
    title: "Rate",
    numeric: true,
    cell: (row) => [
      optional(row.state === "paused" ? null : row.rate, rate),
      // No node runs a paused link, so none has its counter.
      row.state !== "paused" && h("small", {}, `${number(row.forwarded)} total`),
      row.details.dropped > 0 && h("small", {}, `${number(row.details.dropped)} dropped`),
    ],
  },
  {
    title: "Backlog",
    numeric: true,
    cell: (row) => [optional(row.backlog), row.pending > 0 && h("small", {}, `${number(row.pending)} in flight`)],
  },
  {
    title: "Node",
    className: "secondary",
    cell: (row) => row.node,
    visible: (rows) => new Set(rows.map((row) => row.node).filter(Boolean)).size > 1,
  },
];

const mayEdit = () => hasRole("policymaker");
const SMALL = { variant: "small" };

const requestButton = (label, method, resource, message) =>
  button(label, () => perform(() => request(method, resource).then(() => message)), SMALL);

const pauseButton = (component, vhost, name, isPaused) =>
  isPaused
    ? requestButton("Resume", "PUT", `${parameterPath(component, vhost, name)}/resume`, `Resumed ${name}.`)
    : requestButton("Pause", "PUT", `${parameterPath(component, vhost, name)}/pause`, `Paused ${name}.`);

const restartButton = (resource) => requestButton("Restart", "DELETE", `${resource}/restart`, "Link restarted.");

function confirmDelete({ component, noun, afterDeletion }, row) {
  const resource = parameterPath(component, row.vhost, row.name);
  const dialog = { title: `Delete ${noun}`, text: `Delete the ${noun} "${row.name}"? ${afterDeletion(row)}` };
  const done = () => `${capitalize(noun)} deleted.`;
  // The plan knows only the messages in this broker.
  if (row.details?.src_exchange !== undefined && localVhost(row.source_uri)) return confirmDeletion(resource, { ...dialog, done });
  return confirmAction({ ...dialog, label: "Delete", submit: () => request("DELETE", resource).then(done) });
}

// A shovel that was copied to another virtual host still reads from the original one.
function resumeButton({ component }, { vhost, name, source_uri: uri }) {
  const source = localVhost(uri);
  if (!source || source === vhost) return pauseButton(component, vhost, name, true);
  const confirm = () =>
    confirmAction({
      title: "Resume shovel",
      text: `Resume the shovel "${name}"? It takes its messages from the virtual host ${source}, not from ${vhost}.`,
      label: "Resume",
      submit: () => request("PUT", `${parameterPath(component, vhost, name)}/resume`).then(() => `Resumed ${name}.`),
    });
  return button("Resume", confirm, SMALL);
}

const parameterButtons = (kind, row, isPaused) => [
  isPaused ? resumeButton(kind, row) : pauseButton(kind.component, row.vhost, row.name, false),
  dialogButton("Edit", () => linkDialog(kind, row), SMALL),
  button("Delete", () => confirmDelete(kind, row), { variant: "small danger" }),
];

const editColumn = (cell) => ({
  ...actionsColumn((row) => h("div", { class: "link-actions" }, cell(row))),
  visible: mayEdit,
});

const addButton = (kind) => mayEdit() && dialogButton(`Add ${kind.noun}`, () => linkDialog(kind), { icon: "add" });

const SHOVEL_COLUMNS = [
  { title: "Name", className: "link-end", cell: (row) => h("b", {}, row.name) },
  STATE_COLUMN,
  VHOST_COLUMN,
  {
    title: "From",
    className: "link-end",
    cell: ({ source_uri: uri, details }) => end(uri, details.src_queue, details.src_exchange),
  },
  {
    title: "To",
    className: "link-end",
    cell: ({ destination_uri: uri, details }) => end(uri, details.dest_queue, details.dest_exchange),
  },
  ...PROGRESS_COLUMNS,
  editColumn((row) => [
    row.state !== "paused" && restartButton(`shovels/vhost/${path(row.vhost, row.name)}`),
    parameterButtons(SHOVEL, row, row.state === "paused"),
  ]),
];

const FEDERATION_COLUMNS = [
  {
    title: "Queue or exchange",
    className: "link-end",
    cell: ({ vhost, details }) => [
      link([`${details.type}s`, vhost, details[details.type]], details[details.type]),
      h("small", {}, capitalize(details.type)),
    ],
  },
  STATE_COLUMN,
  VHOST_COLUMN,
  { title: "Upstream", className: "link-end", cell: (row) => row.details.upstream },
  {
    title: "From",
    className: "link-end",
    cell: ({ source_uri: uri, details, vhost }) => end(uri, details.upstream_queue, details.upstream_exchange, vhost),
  },
  ...PROGRESS_COLUMNS,
  editColumn((row) =>
    row.state === "paused"
      ? pauseButton(row.component, row.vhost, row.parameter, true)
      : restartButton(`federation-links/vhost/${path(row.vhost, row.id, row.node || "none")}`),
  ),
];

function upstreamState({ paused, error, links }) {
  if (error) return [status("invalid", "critical"), reason(error)];
  if (paused) return status("paused");
  return links ? status("in use", "ok") : [status("unused"), reason("no policy applies it to a queue or exchange")];
}

const UPSTREAM_COLUMNS = [
  { title: "Name", className: "link-end", cell: (row) => h("b", {}, row.name) },
  { title: "State", cell: upstreamState },
  VHOST_COLUMN,
  { title: "URIs", className: "link-end", cell: (row) => row.uris.map((uri) => h("div", {}, uri)) },
  { title: "Links", numeric: true, cell: (row) => count(row.links) },
  editColumn((row) => parameterButtons(UPSTREAM, row, row.paused)),
];

const EMPTY = {
  shovels: "No shovels. A shovel moves messages from one queue or exchange to another, in any broker.",
  federation: "No federation links. Add an upstream, then a policy with the option federation-upstream.",
  upstreams: "No upstreams. An upstream is another broker from which federated queues and exchanges receive.",
};

function totals(rows) {
  const inState = (...states) => number(rows.filter((row) => states.includes(row.state)).length);
  const sum = (field) => rows.reduce((total, row) => total + (row[field] ?? 0), 0);
  return stats([
    ["Running", inState("running")],
    ["Failed or blocked", inState("terminated", "blocked")],
    ["Paused", inState("paused")],
    ["Rate", rows.some((row) => row.rate !== undefined) ? rate(sum("rate")) : "–"],
    ["Backlog", rows.some((row) => row.backlog !== null) ? number(sum("backlog")) : "–"],
  ]);
}

// A policy can federate thousands of queues. Show the links that need attention first.
const FEDERATION_ROWS_MAX = 100;

function federationCard(rows) {
  const sorted = rows.toSorted((a, b) => (a.state === "running") - (b.state === "running"));
  const options = { empty: EMPTY.federation, keyOf: (row) => row.id };
  return card("Federation links", [
    table("Federation links", FEDERATION_COLUMNS, sorted.slice(0, FEDERATION_ROWS_MAX), options),
    rows.length > FEDERATION_ROWS_MAX &&
      h("div", { class: "card-footer" }, `${FEDERATION_ROWS_MAX} of ${number(rows.length)} links`),
  ]);
}

export async function links() {
  const [rows, upstreams] = await Promise.all([
    get(scoped("links")).then(withRates),
    get("upstreams").then((all) => all.filter(isSelected)),
  ]);
  const { shovel: shovels = [], federation = [] } = Object.groupBy(rows, (row) => row.kind);
  for (const upstream of upstreams)
    upstream.links = federation.filter(
      ({ vhost, details }) => vhost === upstream.vhost && details.upstream === upstream.name,
    ).length;
  return {
    title: "Links",
    body: [
      rows.length > 0 && totals(rows),
      card("Shovels", table("Shovels", SHOVEL_COLUMNS, shovels, { empty: EMPTY.shovels }), addButton(SHOVEL)),
      federationCard(federation),
      card(
        "Upstreams",
        table("Upstreams", UPSTREAM_COLUMNS, upstreams, { empty: EMPTY.upstreams }),
        addButton(UPSTREAM),
      ),
    ],
  };
}
