// The bindings of a queue or an exchange.

import { confirmAction, dialogButton } from "../components/dialogs.js";
import { button, card, code, link, muted, pairs } from "../components/elements.js";
import { actionsColumn, table } from "../components/table.js";
import { get, request } from "../lib/api.js";
import { parseInput } from "../lib/json.js";
import { path } from "../lib/paths.js";

const confirmUnbind = ({ vhost, source, destination, destination_type: type, properties_key: key }) =>
  confirmAction({
    title: "Remove binding",
    text: `Remove the binding from ${source} to ${destination}? Messages that match no other binding become unroutable.`,
    label: "Remove",
    submit: () =>
      request("DELETE", `bindings/${path(vhost, "e", source, type[0], destination, key)}`).then(
        () => "Binding removed.",
      ),
  });

const COLUMNS = [
  {
    title: "Source",
    className: "name",
    cell: ({ vhost, source }) => (source ? link(["exchanges", vhost, source], source) : muted("amq.default")),
  },
  {
    title: "Destination",
    className: "name",
    cell: ({ vhost, destination, destination_type: type }) => link([`${type}s`, vhost, destination], destination),
  },
  { title: "Routing key", cell: (binding) => code(binding.routing_key) },
  { title: "Arguments", cell: (binding) => pairs(binding.arguments) },
  actionsColumn(
    (binding) => binding.source && button("Remove", () => confirmUnbind(binding), { variant: "small danger" }),
  ),
];

export const bindingsCard = (bindings, ...actions) =>
  card(
    "Bindings",
    table("Bindings", COLUMNS, bindings, { keyOf: (row) => `${row.source} ${row.destination} ${row.properties_key}` }),
    actions,
  );

export const ARGUMENTS_FIELD = {
  name: "json",
  label: "Arguments (JSON)",
  type: "textarea",
  placeholder: "{}",
  errors: /JSON|argument/,
};

const bindDialog = ({ vhost, name }) => ({
  title: "Add binding",
  label: "Add binding",
  fields: [
    { name: "source", label: "Source exchange", required: true, half: true, errors: /exchange/ },
    { name: "key", label: "Routing key", half: true },
    ARGUMENTS_FIELD,
  ],
  async submit({ source, key, json }) {
    await request("POST", `bindings/${path(vhost, "e", source, "q", name)}`, {
      routing_key: key,
      arguments: parseInput(json),
    });
    return "Binding added.";
  },
});

export const queueBindings = async (queue, resource) =>
  bindingsCard(
    await get(`${resource}/bindings`),
    dialogButton("Add binding", () => bindDialog(queue), { icon: "add" }),
  );
