// The dialogs that add and edit shovels and federation upstreams.
//
// Each field is named after the parameter key that it edits. Keys without a field are preserved.

import { NAME_FIELD, vhostField } from "../components/forms.js";
import { checkAbsent, getVerbatim, request } from "../lib/api.js";
import { capitalize } from "../lib/format.js";
import { display, parseNumber } from "../lib/json.js";
import { path } from "../lib/paths.js";
import { vhostNames } from "./vhosts.js";

export const parameterPath = (component, vhost, name) => `parameters/${path(component, vhost, name)}`;

const text = (name, label, options) => ({ name, label, half: true, errors: new RegExp(`\\b${name}\\b`), ...options });

const numeric = (name, label, placeholder) => text(name, label, { type: "number", min: 0, step: "any", placeholder });

const URI_EXAMPLE = "amqps://user:password@host/vhost";

const uris = (name, label, hint) =>
  text(name, label, { half: false, required: true, class: "mono", placeholder: URI_EXAMPLE, hint });

const flowFields = (prefetchKey) => [
  numeric(prefetchKey, "Messages in flight", "1000"),
  numeric("reconnect-delay", "Reconnect delay (seconds)", "5"),
];

export const SHOVEL = {
  component: "shovel",
  noun: "shovel",
  afterDeletion: "Messages that it has not moved stay in the source queue.",
  blank: { "src-uri": "amqp://" },
  fields: [
    uris("src-uri", "Source URI", "amqp:// is this virtual host. Separate alternative URIs with spaces."),
    text("src-queue", "Source queue"),
    text("src-exchange", "Or source exchange"),
    text("src-exchange-key", "Source binding key", { placeholder: "Only with an exchange" }),
    text("src-delete-after", "Delete the shovel", {
      choices: [
        ["", "Never"],
        ["queue-length", "After the queue's current messages"],
      ],
    }),
    uris("dest-uri", "Destination URI"),
    text("dest-queue", "Destination queue"),
    text("dest-exchange", "Or destination exchange", { placeholder: "Keep the message's exchange" }),
    text("dest-exchange-key", "Destination routing key", { half: false, placeholder: "Keep the message's key" }),
    ...flowFields("src-prefetch-count"),
  ],
};

export const UPSTREAM = {
  component: "federation-upstream",
  noun: "upstream",
  afterDeletion: "Its links stop, and messages that wait upstream for a federated exchange are discarded.",
  blank: {},
  fields: [
    uris("uri", "URI", "Separate alternative URIs, such as the nodes of a cluster, with spaces."),
    text("exchange", "Upstream exchange", { placeholder: "Same name as here" }),
    text("queue", "Upstream queue", { placeholder: "Same name as here" }),
    numeric("message-ttl", "Message TTL upstream (ms)", "Unlimited"),
    numeric("max-hops", "Maximum hops", "1"),
    ...flowFields("prefetch-count"),
  ],
};

function toInput(value = "") {
  if (Array.isArray(value)) return value.join(" ");
  return typeof value === "string" ? value : display(value);
}

function fromInput({ name, type }, input) {
  if (type === "number") return parseNumber(input);
  if (!name.endsWith("uri")) return input;
  const words = input.trim().split(/\s+/);
  return words.length > 1 ? words : words[0];
}

// Apply only the fields that the user has changed, so that other values keep their exact form.
function edited(fields, original, inputs) {
  const value = { ...original };
  for (const field of fields) {
    const input = inputs[field.name];
    if (input === toInput(original[field.name])) continue;
    if (input === "") delete value[field.name];
    else value[field.name] = fromInput(field, input);
  }
  return value;
}

// Describe the dialog that edits `existing`, which has a `vhost` and a `name`, or that adds a link.
export async function linkDialog({ component, noun, blank, fields }, existing) {
  const stored = existing && (await getVerbatim(parameterPath(component, existing.vhost, existing.name)));
  const original = stored ? stored.value : blank;
  return {
    title: existing ? `Edit ${noun} ${existing.name}` : `Add ${noun}`,
    label: "Save",
    fields: [
      ...(existing ? [] : [{ ...NAME_FIELD, half: true }, vhostField(await vhostNames())]),
      ...fields.map((field) => ({ ...field, value: toInput(original[field.name]) })),
    ],
    async submit(inputs) {
      const { vhost, name } = existing ?? inputs;
      const resource = parameterPath(component, vhost, name);
      if (!existing) await checkAbsent(resource, `${capitalize(noun)} ${name}`);
      await request("PUT", resource, { value: edited(fields, original, inputs) });
      return `${capitalize(noun)} ${name} saved.`;
    },
  };
}
