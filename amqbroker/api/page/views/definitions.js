// Export and import of definitions.

import { dialogButton } from "../components/dialogs.js";
import { button, card } from "../components/elements.js";
import { perform, showError } from "../components/toasts.js";
import { getVerbatim, requestText } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { download } from "../lib/download.js";
import { stringify } from "../lib/json.js";

async function exportDefinitions() {
  download("definitions.json", stringify(await getVerbatim("definitions"), 1), "application/json");
  return "Definitions exported.";
}

const importDialog = () => ({
  title: "Import definitions",
  label: "Import",
  fields: [
    {
      name: "file",
      label: "Definitions file",
      type: "file",
      accept: ".json,application/json",
      required: true,
      errors: /./,
    },
  ],
  async submit(_values, form) {
    let warnings = [];
    await requestText("POST", "definitions", {
      body: await form.elements.file.files[0].text(),
      onHeaders: (headers) => (warnings = JSON.parse(headers.get("X-Import-Warnings") ?? "[]")),
    });
    if (!warnings.length) return "Definitions imported.";
    return showError(["Definitions imported, with warnings:", warnings.map((line) => [h("br", {}), line])]);
  },
});

const panel = (title, text, action) =>
  card(title, h("div", { class: "card-body stack" }, h("p", {}, text), h("div", {}, action)));

export const definitions = async () => ({
  title: "Definitions",
  description:
    "Users, virtual hosts, permissions, policies, exchanges, queues and bindings, in RabbitMQ's JSON format.",
  body: h(
    "div",
    { class: "columns" },
    panel(
      "Export",
      "The file includes password hashes, but no messages.",
      button("Export definitions", () => perform(exportDefinitions), { icon: "download" }),
    ),
    panel(
      "Import",
      "Importing creates and updates objects, but never deletes them.",
      dialogButton("Import definitions", importDialog, { icon: "upload" }),
    ),
  ),
});
