// Sentences about what an operator should look at first.

import { link } from "../parts/address.js";
import { get } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { counted, duration, number } from "../parts/figures.js";

const queueOf = (one) => h("a", { href: link(["queues", one.vhost, one.name]) }, one.name);
const connectionOf = (one) =>
  h("a", { href: link(["connections", one.connection]) }, one.client || one.connection);

function backlog({ count, oldest_message_s: age }) {
  const verb = count === 1 ? "waits" : "wait";
  return `${counted(count, "message")} ${verb}${age >= 1 ? `, the oldest for ${duration(age)}` : ""}.`;
}

const SENTENCES = {
  idle: (one) => [
    queueOf(one),
    ` has consumers, but they take nothing: ${backlog(one)}`,
    one.connection && [" The consumer of ", connectionOf(one), ` is idle: ${one.reason}.`],
  ],
  growing: (one) => [queueOf(one), ` grows by ${number(one.growth)} messages a second: ${backlog(one)}`],
  unconsumed: (one) => [queueOf(one), ` has no consumer: ${backlog(one)}`],
  dying: (one) => [
    `${counted(one.count, "message")} of `,
    queueOf(one),
    " became dead letters in the last hour.",
  ],
  unreplicated: (one) => [
    queueOf(one),
    " is durable but not replicated: it is down whenever its node is. Set cluster.copies or an ha-mode policy.",
  ],
  behind: (one) =>
    `Node ${one.name} lacks messages of ${counted(one.count, "queue")}. It gets them by itself while it runs.`,
};
const MORE = {
  idle: "with idle consumers",
  growing: "that grow",
  unconsumed: "without a consumer",
  dying: "with dead letters",
  unreplicated: "without replicas",
};

const rest = ({ findings, counts }) =>
  Object.entries(counts).map(([kind, count]) => {
    const more = count - findings.filter((one) => one.kind === kind).length;
    const sorted = link(["queues"], { sort: "messages_ready", down: 1 });
    return (
      more > 0 &&
      kind in MORE &&
      h("li", { key: kind }, h("a", { href: sorted }, `${counted(more, "more queue")} ${MORE[kind]}`))
    );
  });

export async function attention() {
  const found = await get("attention");
  // A node of a later version may know more kinds.
  const lines = found.findings
    .filter((one) => one.kind in SENTENCES)
    .map((one) => h("li", { key: `${one.kind} ${one.vhost} ${one.name}` }, SENTENCES[one.kind](one)));
  return [
    h("h2", {}, "What needs attention"),
    lines.length
      ? h("ul", { class: "findings" }, lines, rest(found))
      : h("p", {}, "Nothing: every message finds its consumer."),
  ];
}
