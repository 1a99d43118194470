// One queue: its figures, messages, consumers, bindings and rules, and what can be done with it.

import { go } from "../parts/address.js";
import { ask, get } from "../parts/api.js";
import { samplesFor, traffic } from "../parts/charts.js";
import { h } from "../parts/dom.js";
import { shown } from "../parts/exact.js";
import { bytes, counted, duration, number } from "../parts/figures.js";
import { path } from "../parts/names.js";
import { action, attempt } from "../parts/notices.js";
import { cards, table } from "../parts/table.js";
import { bindingForm, bindingTable } from "./bindings.js";
import { argumentForm, pauseButton } from "./changing.js";
import { consumerTable } from "./consumers.js";
import { lookForm, unacknowledged } from "./messages.js";
import { movesOf, moving } from "./moving.js";
import { publishForm } from "./publish.js";
import { alsoLost, blockedGroups, rareCards, retryButton, stateTable, underWay, waiting } from "./states.js";

export async function queue([vhost, name], query) {
  const source = `queues/${path(vhost, name)}`;
  const [found, bindings, moves] = await Promise.all([
    get(`${source}?${samplesFor(query)}`),
    get(`${source}/bindings`),
    movesOf(vhost, name),
  ]);
  const isDown = found.state === "down";
  return {
    title: name,
    body: [
      introduction(found),
      figures(found, isDown),
      traffic(found.message_stats, found, query, true),
      h("h2", {}, "Messages"),
      stateTable(found),
      await blockedGroups(source, found),
      retryButton(source, found),
      lookForm(source),
      unacknowledged(source),
      publishForm(`exchanges/${path(vhost, "amq.default")}`, name),
      moving(source, moves, waiting(found)),
      h("h2", {}, "Consumers"),
      consumerTable(found.consumer_details),
      h("h2", {}, "Bindings"),
      bindingTable(bindings),
      bindingForm(vhost, name),
      h("h2", {}, "Arguments and policy"),
      ruleTable(found),
      argumentForm(source, found),
      h("h2", {}, "Pause, empty or delete"),
      h("div", { class: "row" }, pauseButton(source, found), purge(source, found), remove(source, found)),
    ],
  };
}

function introduction({ durable, node, state, type, vhost }) {
  const warning = {
    down: `This queue is down: its messages are on node ${node}, which does not run.`,
    paused: "This queue is paused: its consumers get nothing.",
  }[state];
  const kind = `${durable ? "Durable" : "Transient"} ${type} queue`;
  return [
    h("p", {}, `${kind} in virtual host ${vhost}, on node ${node}.`),
    warning && h("p", { class: "warning" }, warning),
  ];
}

// A node of an older version does not tell it.
const share = (part) => (part === null ? "unknown" : `${Math.round(part * 100)} %`);

const figures = (found, isDown) =>
  cards([
    ["Ready", number(found.messages_ready)],
    ["Unacknowledged", number(found.messages_unacknowledged)],
    ...rareCards(found),
    ["Bytes", bytes(found.message_bytes)],
    ["Oldest message", found.messages_ready ? duration(found.oldest_message_s) : isDown ? "unknown" : "none"],
    ["Consumers", number(found.consumers)],
    ...(found.consumers ? [["Consumer capacity", share(found.consumer_capacity)]] : []),
  ]);

function ruleTable(found) {
  const policies = [
    found.policy && `policy ${found.policy}`,
    found.operator_policy && `operator policy ${found.operator_policy}`,
  ];
  const from = policies.filter(Boolean).join(" and ");
  const rules = [
    ...Object.entries(found.arguments).map(([name, value]) => ({ name, value, from: "its declaration" })),
    ...Object.entries(found.effective_policy_definition ?? {}).map(([name, value]) => ({
      name,
      value,
      from,
    })),
  ];
  const columns = [
    { title: "Setting", show: (one) => one.name },
    { title: "Value", show: (one) => shown(one.value) },
    { title: "From", show: (one) => one.from },
  ];
  return table(columns, rules, { empty: "The queue has no arguments, and no policy applies." });
}

// Nobody knows the figures of a queue that is down.
const amount = (found) => (found.state === "down" ? "all messages" : counted(waiting(found), "message"));

function purge(source, found) {
  const delayed = found.messages_delayed ? `, ${number(found.messages_delayed)} of them delayed` : "";
  const question = `Drop ${amount(found)} of ${found.name}${delayed}? Nobody can bring them back.`;
  const done = ({ messages }) => `${counted(messages, "message")} dropped.`;
  const act = () => attempt(done, () => ask("DELETE", `${source}/contents?report=true`));
  return action("Purge", () => confirm(question) && act(), "bad");
}

function remove(source, found) {
  const question = `Delete ${found.name} with ${amount(found)}?${alsoLost(underWay(found))} Nobody can bring them back.`;
  const done = ({ messages }) => `The queue is deleted, with ${counted(messages, "message")}.`;
  const act = () =>
    attempt(done, async () => {
      const report = await ask("DELETE", `${source}?report=true`);
      go("queues");
      return report;
    });
  return action("Delete", () => confirm(question) && act(), "bad");
}
