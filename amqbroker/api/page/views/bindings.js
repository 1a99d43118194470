// The bindings of a queue or an exchange.

import { dialogButton } from "../components/dialogs.js";
import { badge, button, card, code, link, muted, pairs } from "../components/elements.js";
import { confirmDeletion } from "../components/review.js";
import { actionsColumn, table } from "../components/table.js";
import { getVerbatim, request } from "../lib/api.js";
import { parseInput, stringify } from "../lib/json.js";
import { path } from "../lib/paths.js";
import { navigate } from "../lib/router.js";

function confirmUnbind(binding) {
  const { vhost, source, destination, destination_type: type, routing_key: key, properties_key: id } = binding;
  const extra = Object.keys(binding.arguments).length ? ` and the arguments ${stringify(binding.arguments)}` : "";
  confirmDeletion(`bindings/${path(vhost, "e", source, type[0], destination, id)}`, {
    title: "Remove binding",
    text:
      `Remove the binding from ${source} to the ${type} ${destination}, with the key ${stringify(key)}${extra}? ` +
      "Messages that match no other binding become unroutable.",
    label: "Remove",
    done(_response, plan) {
      const ended = (plan?.changes ?? []).filter(({ section }) => section === "exchanges");
      if (ended.some(({ name }) => location.hash.split("?")[0] === `#/${path("exchanges", vhost, name)}`)) navigate("exchanges");
      return ended.length ? "Binding and auto-delete exchange removed." : "Binding removed.";
    },
  });
}

const COLUMNS = [
  {
    title: "Source",
    className: "name",
    cell: ({ vhost, source }) => (source ? link(["exchanges", vhost, source], source) : muted("amq.default")),
  },
  {
    title: "Destination",
    className: "name",
    cell: ({ vhost, destination, destination_type: type }) => [link([`${type}s`, vhost, destination], destination), badge(type)],
  },
  { title: "Routing key", cell: (binding) => code(binding.routing_key) },
  { title: "Arguments", cell: (binding) => pairs(binding.arguments) },
  actionsColumn(
    (binding) => binding.source && button("Remove", () => confirmUnbind(binding), { variant: "small danger" }),
  ),
];

const keyOf = (row) => stringify([row.source, row.destination_type, row.destination, row.properties_key]);

const bindingsCard = (title, bindings, action) => card(title, table(title, COLUMNS, bindings, { keyOf }), action);

export const ARGUMENTS_FIELD = {
  name: "json",
  label: "Arguments (JSON)",
  type: "textarea",
  placeholder: "{}",
  errors: /JSON|argument/,
};

const SOURCE_FIELDS = [{ name: "source", label: "Source exchange", required: true, errors: /exchange/ }];
const DESTINATION_FIELDS = [
  { name: "kind", label: "Destination type", choices: [["q", "Queue"], ["e", "Exchange"]], half: true },
  { name: "destination", label: "Destination", required: true, half: true, errors: /there is no/ },
];

// `known` has the virtual host and one end of the binding, and `fields` ask for the other end.
function bindButton(label, known, fields) {
  const dialog = () => ({
    title: label,
    label: "Add binding",
    fields: [...fields, { name: "key", label: "Routing key" }, ARGUMENTS_FIELD],
    async submit(values) {
      const { vhost, source, kind, destination, key, json } = { ...known, ...values };
      await request("POST", `bindings/${path(vhost, "e", source, kind, destination)}`, {
        routing_key: key,
        arguments: parseInput(json),
      });
      return "Binding added.";
    },
  });
  return dialogButton(label, dialog, { icon: "add" });
}

export const queueBindings = async ({ vhost, name }, resource) =>
  bindingsCard(
    "Bindings",
    await getVerbatim(`${resource}/bindings`),
    bindButton("Add binding", { vhost, kind: "q", destination: name }, SOURCE_FIELDS),
  );

// The default exchange, whose name is empty, has only its implicit bindings.
export const exchangeBindings = ({ vhost, name }, outgoing, incoming) => [
  bindingsCard("Bindings", outgoing, name && bindButton("Add binding", { vhost, source: name }, DESTINATION_FIELDS)),
  name &&
    bindingsCard(
      "Incoming bindings",
      incoming,
      bindButton("Add incoming binding", { vhost, kind: "e", destination: name }, SOURCE_FIELDS),
    ),
];
