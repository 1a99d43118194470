// One message: a summary row that expands to its task, dead-letter history, payload and headers.

import { badge, badges, code, link, muted, properties } from "../components/elements.js";
import { icon } from "../components/icons.js";
import { argumentSummary, celeryTask } from "../lib/celery.js";
import { h } from "../lib/dom.js";
import { bytes, capitalize, dateTime, number } from "../lib/format.js";
import { display, isObject, isString } from "../lib/json.js";
import { preview } from "../lib/payload.js";

const GIST_LENGTH = 200;
const DEATH_REASONS = new Map([
  ["rejected", "Rejected"],
  ["expired", "Expired"],
  ["maxlen", "Length limit exceeded"],
  ["delivery_limit", "Delivery limit exceeded"],
]);
// The headers that repeat parts of x-death.
const DEATH_HEADERS = /^x-(death$|(first|last)-death-)/;

export async function decodeMessage(message) {
  const body = await preview(message);
  const { headers = {}, ...rest } = message.properties;
  // A publisher can send any value as x-death. Anything unexpected is shown as a plain header.
  const history = headers["x-death"];
  const isDeath = (entry) => isObject(entry) && isString(entry.reason) && isString(entry.queue);
  const deaths = Array.isArray(history) && history.every(isDeath) ? history : [];
  return { ...message, body, headers, properties: rest, deaths, task: celeryTask(headers, body.text) };
}

const reasonOf = ({ reason }) => DEATH_REASONS.get(reason) ?? reason;

function gist({ task, body }) {
  if (task) return [h("b", {}, task.task), h("code", { class: "muted" }, argumentSummary(task).slice(0, GIST_LENGTH))];
  if (body.isBinary || !body.text) return muted(body.isBinary ? "Binary payload" : "Empty payload");
  return h(
    "code",
    {},
    body.text
      .slice(0, 10 * GIST_LENGTH)
      .replace(/\s+/g, " ")
      .slice(0, GIST_LENGTH),
  );
}

export function messageRow(message, position, vhost, groupHeader) {
  const { task, deaths, headers } = message;
  // Build the details on first use: a page may hold 100 large messages.
  const expand = ({ currentTarget: row }) => {
    if (row.open && row.children.length === 1) row.append(details(message, vhost));
  };
  return h(
    "details",
    { class: "message", ontoggle: expand },
    h(
      "summary",
      {},
      icon("chevron"),
      h("span", { class: "position" }, position),
      h("span", { class: "gist" }, gist(message)),
      badges(
        isString(groupHeader) &&
          Object.hasOwn(headers, groupHeader) &&
          badge(`Group: ${display(headers[groupHeader])}`, "accent"),
        deaths.length > 0 && badge(`${reasonOf(deaths[0])} in ${deaths[0].queue}`, "critical"),
        message.redelivered && badge("Redelivered", "warning"),
      ),
      task && h("code", { class: "task-id muted", title: `Task ID ${task.id}` }, task.id.slice(0, 8)),
      h("span", { class: "size" }, bytes(message.payload_bytes)),
    ),
  );
}

const section = (title, ...content) => h("section", {}, h("h2", {}, title), content);
const collapsed = (title, ...content) => h("details", {}, h("summary", {}, title), content);
const valueList = (entries) => properties(entries.map(([name, value]) => [name, code(value)]));

function taskSection(task, deliveryCount) {
  const entries = [
    ["Name", task.task],
    ["ID", task.id],
    ["Arguments", task.args],
    ["Keyword arguments", task.kwargs],
    ["Celery retries", task.retries],
    ["Broker delivery count", deliveryCount],
    ["ETA", task.eta],
    ["Expires", task.expires],
    ["Parent ID", task.parent_id],
    ["Origin", task.origin],
  ];
  return section("Celery task", valueList(entries.filter(([, value]) => (value ?? "") !== "")));
}

function deathItem(death, vhost) {
  const { queue, count, attempts, time, exchange, "routing-keys": keys } = death;
  const facts = [
    typeof time === "number" && dateTime(time * 1000),
    isString(exchange) && `exchange ${exchange || "amq.default"}`,
    Array.isArray(keys) && `routing key ${keys.map(display).join(", ")}`,
    "original-expiration" in death && `TTL ${display(death["original-expiration"])} ms`,
  ];
  return h(
    "li",
    {},
    h("b", {}, reasonOf(death)),
    " in ",
    link(["queues", vhost, queue], queue),
    Number.isInteger(attempts) && ` after ${number(attempts)} ${attempts === 1 ? "attempt" : "attempts"}`,
    count > 1 && `, ${number(count)} times`,
    h("small", {}, facts.filter(Boolean).join(" · ")),
  );
}

function details(message, vhost) {
  const { task, deaths, body } = message;
  const deliveryCount = message.delivery_count ?? message.headers["x-delivery-count"];
  const headers = Object.entries(message.headers).filter(([name]) => !deaths.length || !DEATH_HEADERS.test(name));
  // A task's summary already covers most of its payload and headers.
  const raw = task ? collapsed : section;
  const routing = [
    ["exchange", message.exchange],
    ["routing_key", message.routing_key],
    ...(!task && message.delivery_count ? [["delivery_count", message.delivery_count]] : []),
  ];
  return h(
    "div",
    { class: "message-detail columns" },
    h(
      "div",
      { class: "stack" },
      task && taskSection(task, deliveryCount),
      raw(
        "Payload",
        h("pre", { tabindex: 0 }, body.text),
        body.notes.length > 0 && h("small", {}, capitalize(body.notes.join(", "))),
      ),
    ),
    h(
      "div",
      { class: "stack" },
      deaths.length > 0 &&
        section(
          "Dead-letter history",
          h(
            "ol",
            { class: "history" },
            deaths.map((death) => deathItem(death, vhost)),
          ),
        ),
      section("Properties", valueList([...routing, ...Object.entries(message.properties)])),
      headers.length > 0 && raw("Headers", valueList(headers)),
    ),
  );
}
