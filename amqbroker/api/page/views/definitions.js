// Export and import of definitions.

import { dialogButton } from "../components/dialogs.js";
import { button, card } from "../components/elements.js";
import { change } from "../components/review.js";
import { perform } from "../components/toasts.js";
import { getVerbatim } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { download } from "../lib/download.js";
import { stringify } from "../lib/json.js";
import { scoped, selectedVhost } from "../lib/router.js";

async function exportDefinitions() {
  download("definitions.json", stringify(await getVerbatim(scoped("definitions")), 1), "application/json");
  return "Definitions exported.";
}

const scope = () => (selectedVhost() ? `the virtual host "${selectedVhost()}"` : "the whole broker");

async function textOf(file) {
  const bytes = await file.arrayBuffer();
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new Error("This file is not UTF-8 text. Save it as UTF-8.");
  }
}

const importDialog = () => ({
  title: "Import definitions",
  text: `Import a JSON or YAML file into ${scope()}. You will see the changes before they are made.`,
  label: "Import",
  fields: [
    {
      name: "file",
      label: "Definitions file",
      type: "file",
      accept: ".json,.yaml,.yml,application/json,application/yaml",
      required: true,
      errors: /./,
    },
  ],
  async submit(_values, form) {
    const body = await textOf(form.elements.file.files[0]);
    await change(form, "POST", scoped("definitions"), body, { listsChanges: true });
    return "Definitions imported.";
  },
});

const panel = (title, text, action) =>
  card(title, h("div", { class: "card-body stack" }, h("p", {}, text), h("div", {}, action)));

export const definitions = async () => ({
  title: "Definitions",
  description:
    "Users, virtual hosts, permissions, policies, exchanges, queues and bindings, in RabbitMQ's format.",
  body: h(
    "div",
    { class: "columns" },
    panel(
      "Export",
      `The file covers ${scope()}, without messages. Keep it secret: it has the passwords of shovels and upstreams in ` +
        `clear text${selectedVhost() ? "" : ", and the password hashes of users"}.`,
      button("Export definitions", () => perform(exportDefinitions), { icon: "download" }),
    ),
    panel(
      "Import",
      "Importing creates and updates objects, but never deletes them. A policy in the file can drop messages.",
      dialogButton("Import definitions", importDialog, { icon: "upload" }),
    ),
  ),
});
