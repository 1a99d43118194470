// A look at the messages of a queue, which changes nothing.

import { link } from "../parts/address.js";
import { ask, get } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { shown } from "../parts/exact.js";
import { bytes, duration } from "../parts/figures.js";
import { form } from "../parts/forms.js";
import { readable } from "../parts/payload.js";
import { table } from "../parts/table.js";
import { STATES } from "./states.js";

const COUNT_MAX = 100;
const BYTES_MAX = 50000;

export function lookForm(source) {
  const look = async ({ count, state }, made) => {
    const found = await ask("POST", `${source}/get`, {
      count: Number(count),
      ackmode: "ack_requeue_true",
      encoding: "auto",
      truncate: BYTES_MAX,
      state,
    });
    const messages = await Promise.all(found.map(message));
    made.nextElementSibling.replaceChildren(
      ...(messages.length ? messages : [h("p", {}, state ? "No message is in this state." : "No message is ready.")]),
    );
  };
  const count = {
    name: "count",
    label: "How many",
    kind: "number",
    value: 1,
    min: 1,
    max: COUNT_MAX,
    about: /count/,
  };
  const choices = [["", "Ready or blocked"], ["ready", "Ready, not blocked"], ...STATES];
  const state = { name: "state", label: "In the state", choices, about: /state/ };
  return [
    form([count, state], "Look at the first messages", look, ""),
    h("div", { key: "looked at", own: true }),
  ];
}

// Messages that consumers have, with the time since they got them.
export function unacknowledged(source) {
  const look = async (_values, made) => {
    const found = await get(`${source}/unacknowledged`);
    made.nextElementSibling.replaceChildren(
      table(DELIVERED, found, { empty: "Every message is acknowledged.", keyOf: () => "" }),
    );
  };
  return [
    form([], "Look at the unacknowledged messages", look, ""),
    h("div", { key: "unacknowledged", own: true }),
  ];
}

const connectionOf = (channel) => channel.replace(/ \(\d+\)$/, "");

const DELIVERED = [
  {
    title: "Consumer",
    show: (one) =>
      one.channel_name
        ? h("a", { href: link(["connections", connectionOf(one.channel_name)]) }, one.channel_name)
        : "a program without a connection",
  },
  { title: "Tag", show: (one) => one.consumer_tag || "basic.get" },
  { title: "Has it for", n: true, show: (one) => one.age_s !== null && duration(one.age_s) },
  { title: "Redelivered", show: (one) => (one.redelivered ? "yes" : "no") },
  { title: "Exchange", show: (one) => one.exchange ?? "on disk" },
  { title: "Routing key", show: (one) => one.routing_key },
  { title: "Size", n: true, show: (one) => bytes(one.payload_bytes) },
];

async function message(one, place) {
  const { text, notes } = await readable(one);
  const { headers = {}, ...properties } = one.properties;
  const facts = [bytes(one.payload_bytes), one.redelivered && "redelivered", ...notes]
    .filter(Boolean)
    .join(", ");
  const way = `From ${one.exchange || "the default exchange"} with the routing key ${one.routing_key || "(empty)"}`;
  return h(
    "article",
    { class: "message", "aria-label": `Message ${place + 1}` },
    h("p", {}, `${way}. ${facts}.`),
    h("pre", { tabindex: 0 }, text),
    values("Header", headers),
    values("Property", properties),
  );
}

function values(title, given) {
  const rows = Object.entries(given).map(([name, value]) => ({ name, value }));
  if (!rows.length) return null;
  return table(
    [
      { title, show: (one) => one.name },
      { title: "Value", show: (one) => shown(one.value) },
    ],
    rows,
  );
}
