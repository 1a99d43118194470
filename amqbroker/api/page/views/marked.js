// What is done with several queues at once, after one question.

import { changed } from "../parts/address.js";
import { ask } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { counted } from "../parts/figures.js";
import { form } from "../parts/forms.js";
import { path } from "../parts/names.js";
import { action, refuse, say } from "../parts/notices.js";
import { alsoLost, underWay, waiting } from "./states.js";

const CLASS = "mark";

export const mark = (one) =>
  h("input", {
    type: "checkbox",
    class: CLASS,
    "aria-label": `Mark ${one.name}`,
    "data-vhost": one.vhost,
    "data-name": one.name,
    "data-waiting": waiting(one),
    "data-under-way": underWay(one),
  });

const boxes = () => [...document.querySelectorAll(`.${CLASS}`)];

function marked() {
  const found = boxes().filter((box) => box.checked);
  if (!found.length) throw new Error("Mark some queues in the list first.");
  return found.map(({ dataset }) => ({ ...dataset }));
}

const sum = (queues, name) => queues.reduce((total, one) => total + Number(one[name]), 0);

// One after the other. What is refused does not keep the others from being done.
async function each(queues, act, done) {
  const refusals = [];
  const warnings = [];
  let total = 0;
  for (const queue of queues) {
    try {
      const { messages, warning } = await act(`queues/${path(queue.vhost, queue.name)}`);
      total += messages;
      if (warning) warnings.push(`${queue.name}: ${warning}`);
    } catch (error) {
      refusals.push(`${queue.name}: ${error.message}`);
    }
  }
  say(`${done}: ${counted(queues.length - refusals.length, "queue")} with ${counted(total, "message")}.`);
  changed();
  const problems = [...refusals, ...warnings];
  if (problems.length) throw new Error(problems.join("\n"));
}

const asked = (question, done, act) => async () => {
  try {
    const queues = marked();
    const messages = counted(sum(queues, "waiting"), "message");
    const more = question === "Delete" ? alsoLost(sum(queues, "underWay")) : "";
    const what = `${question} ${counted(queues.length, "queue")} with ${messages}?${more} Nobody can bring them back.`;
    if (confirm(what)) await each(queues, act, done);
  } catch (error) {
    refuse(error.message);
  }
};

async function move({ destination }) {
  await each(marked(), (source) => ask("POST", `${source}/move`, { destination }), `Moved to ${destination}`);
}

function markAll() {
  const all = boxes();
  const isFull = all.every((box) => box.checked);
  for (const box of all) box.checked = !isFull;
}

export const markedActions = () =>
  h(
    "div",
    { class: "row", key: "marked", role: "group", "aria-label": "With the marked queues" },
    action("Mark all", markAll),
    action(
      "Purge the marked",
      asked("Purge", "Purged", (source) => ask("DELETE", `${source}/contents?report=true`)),
      "bad",
    ),
    action(
      "Delete the marked",
      asked("Delete", "Deleted", (source) => ask("DELETE", `${source}?report=true`)),
      "bad",
    ),
    form(
      [
        {
          name: "destination",
          label: "Move the messages of the marked to queue",
          required: true,
          about: /./,
        },
      ],
      "Move",
      move,
      "",
    ),
  );
