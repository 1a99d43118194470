// Policies, and those of operators, which only limit.

import { go, link } from "../parts/address.js";
import { ask, get, getExactly, has } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { numberIn, shown } from "../parts/exact.js";
import { folded, form } from "../parts/forms.js";
import { path } from "../parts/names.js";
import { action, attempt, say } from "../parts/notices.js";
import { settingFields, settingsIn } from "../parts/settings.js";
import { table } from "../parts/table.js";

// The path in the API is that of the page. `use` is the letter in settings.js.
const USERS = {
  place: "policies",
  one: "policy",
  title: "Policies",
  use: "p",
  maySet: () => has("policymaker"),
};
const OPERATORS = {
  place: "operator-policies",
  one: "operator policy",
  title: "Operator policies",
  use: "o",
  maySet: () => has(),
};

const NEW = { vhost: "/", name: "", pattern: "^", "apply-to": "queues", priority: 0, definition: {} };
const APPLY_TO = ["queues", "classic_queues", "quorum_queues", "exchanges", "all"];

const definition = (one) =>
  Object.entries(one.definition).map(([name, value]) => h("div", { key: name }, `${name}: ${shown(value)}`));

async function policyTable({ place, maySet }) {
  const name = (one) => h("a", { href: link([place, one.vhost, one.name]) }, one.name);
  return table(
    [
      { title: "Name", show: (one) => (maySet() ? name(one) : one.name) },
      { title: "Virtual host", show: (one) => one.vhost },
      { title: "Names with", show: (one) => one.pattern },
      { title: "Applies to", show: (one) => one["apply-to"] },
      { title: "Settings", show: definition },
      { title: "Priority", n: true, show: (one) => one.priority },
    ],
    await get(place),
    { empty: "There are none." },
  );
}

function policyForm({ place, one, use }, known) {
  const set = async (values) => {
    const { vhost, name, pattern, applies, priority } = values;
    await ask("PUT", `${place}/${path(vhost, name)}`, {
      pattern,
      definition: settingsIn(use, values),
      priority: numberIn(priority),
      "apply-to": applies,
    });
    say(`The ${one} ${name} is set.`);
    go("policies");
  };
  const fields = [
    { name: "vhost", label: "Virtual host", value: known.vhost, required: true, about: /virtual host/ },
    { name: "name", label: "Name", value: known.name, required: true },
    {
      name: "pattern",
      label: "For names with (a regular expression)",
      value: known.pattern,
      about: /pattern|regular expression/,
    },
    { name: "applies", label: "Applies to", choices: APPLY_TO, value: known["apply-to"] },
    {
      name: "priority",
      label: "Priority: the highest one applies",
      kind: "number",
      value: shown(known.priority),
      about: /priority/,
    },
    folded("Settings", settingFields(use, known.definition)),
  ];
  return form(fields, `Set the ${one}`, set);
}

export async function policies() {
  const parts = [USERS, OPERATORS].map(async (kind) => [
    h("h2", {}, kind.title),
    await policyTable(kind),
    kind.maySet() &&
      h(
        "p",
        {},
        h("a", { href: link([kind.place, "new"]) }, `Add ${kind === USERS ? "a" : "an"} ${kind.one}`),
      ),
  ]);
  return { title: "Policies", body: await Promise.all(parts) };
}

const onePolicy =
  (kind) =>
  async ([vhost, name]) => {
    if (name === undefined) return { title: `New ${kind.one}`, body: [policyForm(kind, NEW)] };
    const source = `${kind.place}/${path(vhost, name)}`;
    const remove = () =>
      attempt("The policy is deleted.", async () => {
        await ask("DELETE", source);
        go("policies");
      });
    return {
      title: name,
      body: [
        policyForm(kind, await getExactly(source)),
        h(
          "div",
          { class: "row" },
          action("Delete", () => confirm(`Delete the ${kind.one} ${name}?`) && remove(), "bad"),
        ),
      ],
    };
  };

export const policy = onePolicy(USERS);
export const operatorPolicy = onePolicy(OPERATORS);
