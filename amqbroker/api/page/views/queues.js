// The list of queues, and the form for a new one.

import { ask, go, link } from "../parts/address.js";
import { ask as request, get } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bytes, number, rate } from "../parts/figures.js";
import { folded, form } from "../parts/forms.js";
import { list } from "../parts/list.js";
import { path } from "../parts/names.js";
import { settingFields, settingsIn } from "../parts/settings.js";
import { sparkline } from "../parts/sparkline.js";
import { mark, markedActions } from "./marked.js";

const TYPES = ["classic", "quorum"];
const SAMPLES = { lengths_age: 300, lengths_incr: 10 };

// Nobody knows the figures of a queue that is down.
const rateOf = (one, name) => one.state !== "down" && rate(one.message_stats?.[`${name}_details`].rate);

function kindOf({ type, durable, exclusive }) {
  return [type, !durable && "transient", exclusive && "exclusive"].filter(Boolean).join(", ");
}

// The leading node, and below it the nodes with copies.
function nodesOf({ node, members, slave_nodes: mirrors = [], in_sync: whole = [] }) {
  const copies = (members ?? mirrors).filter((each) => each !== node);
  const late = copies.filter((each) => !whole.includes(each));
  return [
    node,
    copies.length > 0 && h("small", {}, `copies on ${copies.join(", ")}`),
    late.length > 0 && h("small", { class: "late" }, `not in sync: ${late.join(", ")}`),
  ];
}

const readyOf = ({ messages_ready: ready, messages_blocked: blocked }) => [
  number(ready),
  blocked > 0 && h("small", {}, `${number(blocked)} blocked`),
];

function history(one) {
  const samples = one.messages_ready_details?.samples?.map(({ sample }) => sample);
  return (
    samples &&
    sparkline(
      samples,
      `Ready messages of the last 5 minutes: from ${number(samples.at(-1))} to ${number(samples[0])}`,
    )
  );
}

const COLUMNS = [
  {
    title: "Name",
    key: "name",
    show: (one) => [mark(one), h("a", { href: link(["queues", one.vhost, one.name]) }, one.name)],
  },
  { title: "Virtual host", key: "vhost", show: (one) => one.vhost },
  { title: "Type", key: "type", show: kindOf },
  { title: "State", key: "state", show: (one) => one.state },
  { title: "Node", key: "node", show: nodesOf },
  { title: "Ready", key: "messages_ready", n: true, show: readyOf },
  { title: "5 minutes", show: history },
  { title: "Delayed", key: "messages_delayed", n: true, show: (one) => number(one.messages_delayed) },
  {
    title: "Unacknowledged",
    key: "messages_unacknowledged",
    n: true,
    show: (one) => number(one.messages_unacknowledged),
  },
  { title: "Consumers", key: "consumers", n: true, show: (one) => number(one.consumers) },
  { title: "In", key: "message_stats.publish_details.rate", n: true, show: (one) => rateOf(one, "publish") },
  {
    title: "Out",
    key: "message_stats.deliver_get_details.rate",
    n: true,
    show: (one) => rateOf(one, "deliver_get"),
  },
  { title: "Bytes", key: "message_bytes", n: true, show: (one) => bytes(one.message_bytes) },
];

// A choice that narrows the list, and is in the address.
function filter(name, label, choices, query) {
  const chosen = query.get(name) ?? "";
  const option = (value) => h("option", { value, selected: value === chosen }, value || "all");
  const choose = (event) => ask({ [name]: event.currentTarget.value, page: "" });
  return h("label", { key: name }, label, h("select", { onchange: choose }, ["", ...choices].map(option)));
}

async function create(values) {
  const { vhost, name, durable, type } = values;
  const given = { ...settingsIn("q", values), ...(type !== "classic" && { "x-queue-type": type }) };
  await request("PUT", `queues/${path(vhost, name)}`, { durable, arguments: given });
  go("queues", vhost, name);
}

const newQueue = () =>
  folded(
    "Add a queue",
    form(
      [
        { name: "vhost", label: "Virtual host", value: "/", required: true, about: /virtual host/ },
        { name: "name", label: "Name", required: true },
        { name: "type", label: "Type", choices: TYPES, about: /type/ },
        { name: "durable", label: "Durable", kind: "checkbox", value: true, about: /durable/ },
        folded("Arguments", settingFields("q")),
      ],
      "Add",
      create,
    ),
  );

export async function queues(_names, query) {
  const vhosts = await get("vhosts?columns=name");
  const vhost = query.get("vhost");
  const more = [
    vhosts.length > 1 &&
      filter(
        "vhost",
        "Virtual host",
        vhosts.map((one) => one.name),
        query,
      ),
    filter("type", "Type", TYPES, query),
    filter("state", "State", ["running", "paused", "down"], query),
  ];
  const filters = { type: query.get("type") ?? "", state: query.get("state") ?? "", ...SAMPLES };
  const empty = "There are no queues here. Clients declare them, or you add one below.";
  const source = vhost ? `queues/${path(vhost)}` : "queues";
  return {
    title: "Queues",
    body: [...(await list(source, COLUMNS, query, { filters, more, empty })), markedActions(), newQueue()],
  };
}
