// Messages on their way from a queue to another one, or back to where they died.

import { changed } from "../parts/address.js";
import { ask, get } from "../parts/api.js";
import { number } from "../parts/figures.js";
import { folded, form } from "../parts/forms.js";
import { path } from "../parts/names.js";
import { action, attempt, say } from "../parts/notices.js";
import { table } from "../parts/table.js";

const COLUMNS = [
  { title: "To", show: (one) => one.destination || "where each message died" },
  { title: "State", show: (one) => [one.state, one.reason].filter(Boolean).join(": ") },
  { title: "Moved", n: true, show: (one) => number(one.moved) },
  { title: "Skipped", n: true, show: (one) => number(one.skipped) },
  { title: "Left", n: true, show: (one) => number(one.left) },
];

export const movesOf = async (vhost, name) =>
  (await get(`moves/${path(vhost)}`)).filter((one) => one.name === name);

// `count` is the number of messages that a move without a filter takes.
export function moving(source, moves, count) {
  const stop = action("Stop", () =>
    attempt("No more messages are moved.", () => ask("DELETE", `${source}/move`)),
  );
  const isGoing = moves.some((one) => ["running", "waiting"].includes(one.state));
  return [moveForm(source, count), moves.length > 0 && table(COLUMNS, moves), isGoing && stop];
}

function moveForm(source, count) {
  const move = async ({ destination, rate, reason }) => {
    await ask("POST", `${source}/move`, {
      destination,
      wait: false,
      ...(rate && { rate: Number(rate) }),
      ...(reason && { where: { reason } }),
    });
    say("The messages are on their way.");
    changed();
  };
  const fields = [
    {
      name: "destination",
      label: "To queue, or empty: each dead letter back to where it died",
      about: /queue|destination/,
    },
    { name: "rate", label: "Messages a second, or empty", kind: "number", min: 1, about: /rate/ },
    {
      name: "reason",
      label: "Only dead letters that",
      choices: [
        ["", `all messages: ${number(count)}`],
        ["rejected", "were rejected"],
        ["expired", "expired"],
        ["maxlen", "found no room"],
        ["delivery_limit", "came back too often"],
      ],
    },
  ];
  return folded("Move messages", form(fields, "Move", move));
}
