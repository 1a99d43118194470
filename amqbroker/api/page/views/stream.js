// The parts of a queue's page that only streams have: offsets, and the names of consumers.

import { confirmAction, dialogButton } from "../components/dialogs.js";
import { button, card, count } from "../components/elements.js";
import { actionsColumn, table } from "../components/table.js";
import { get, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { path } from "../lib/paths.js";

export const isStream = (queue) => queue.type === "stream";

// Return entries for stats(). Offsets have no separators, so that they can be copied into a command.
export const streamStats = (stream) => [
  ["Messages", number(stream.messages)],
  ["First offset", stream.first_offset ?? "–"],
  ["Last offset", stream.last_offset ?? "–"],
  stream.messages_overtaken > 0 && ["Missed", number(stream.messages_overtaken), "Removed before a consumer read them"],
];

const offsetDialog = (resource, { name, offset }) => ({
  title: "Set offset",
  text: `The next consumer with the name "${name}" starts at this offset.`,
  fields: [{ name: "offset", label: "Offset", hint: "A number, first or next.", value: offset, required: true }],
  label: "Save",
  submit: (values) => request("PUT", `${resource}/offsets/${path(name)}`, values).then(() => "Offset saved."),
});

const confirmForget = (resource, { name }) =>
  confirmAction({
    title: "Forget consumer name",
    text: `Forget the offset of "${name}"? The next consumer with this name starts at its x-stream-offset argument.`,
    label: "Forget",
    submit: () => request("DELETE", `${resource}/offsets/${path(name)}`).then(() => "Name forgotten."),
  });

export async function namesCard(resource) {
  const columns = [
    { title: "Name", className: "name", cell: ({ name }) => h("b", {}, name) },
    { title: "Offset", numeric: true, cell: ({ offset }) => offset },
    { title: "Lag", numeric: true, cell: ({ lag }) => count(lag) },
    { title: "Consumers", numeric: true, cell: ({ consumers }) => count(consumers) },
    // The broker refuses to change a name that is in use.
    actionsColumn(
      (row) =>
        row.consumers === 0 && [
          dialogButton("Set offset", () => offsetDialog(resource, row), { variant: "small" }),
          button("Forget", () => confirmForget(resource, row), { variant: "small danger" }),
        ],
    ),
  ];
  const empty = "No consumer has a name. The broker stores the offset of a consumer that sets x-stream-consumer-name.";
  return card("Named consumers", table("Named consumers", columns, await get(`${resource}/offsets`), { empty }));
}
