// Virtual hosts.

import { changed } from "../parts/address.js";
import { ask, get, has } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { number } from "../parts/figures.js";
import { form } from "../parts/forms.js";
import { path } from "../parts/names.js";
import { action, attempt, say } from "../parts/notices.js";
import { table } from "../parts/table.js";

const remove = ({ name }) =>
  confirm(
    `Delete the virtual host ${name} with all its queues and their messages? Nobody can bring them back.`,
  ) && attempt("The virtual host is deleted.", () => ask("DELETE", `vhosts/${path(name)}`));

async function create({ name, description, type }, made) {
  await ask("PUT", `vhosts/${path(name)}`, { description, default_queue_type: type });
  say(`The virtual host ${name} is there.`);
  made.reset();
  changed();
}

const FIELDS = [
  { name: "name", label: "Name", required: true },
  { name: "description", label: "Description" },
  { name: "type", label: "Type of new queues", choices: ["classic", "quorum"], about: /type/ },
];

export async function vhosts() {
  const columns = [
    { title: "Name", show: (one) => one.name },
    { title: "Description", show: (one) => one.description },
    { title: "Type of new queues", show: (one) => one.default_queue_type },
    { title: "Ready", n: true, show: (one) => number(one.messages_ready) },
    { title: "Delayed", n: true, show: (one) => number(one.messages_delayed) },
    { title: "Unacknowledged", n: true, show: (one) => number(one.messages_unacknowledged) },
    { title: "", show: (one) => has() && action("Delete", () => remove(one), "bad") },
  ];
  return {
    title: "Virtual hosts",
    body: [
      table(columns, await get("vhosts"), { keyOf: (one) => one.name }),
      has() && [h("h2", {}, "Add a virtual host"), form(FIELDS, "Add", create)],
    ],
  };
}
