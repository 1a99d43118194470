// The dialogs that add and edit shovels and federation upstreams.
//
// Each field is named after the parameter key that it edits. Keys without a field are preserved.

import { NAME_FIELD, vhostField } from "../components/forms.js";
import { review, send } from "../components/review.js";
import { checkAbsent, checkUnchanged, getVerbatim } from "../lib/api.js";
import { capitalize } from "../lib/format.js";
import { display, parseNumber } from "../lib/json.js";
import { decodeName, path } from "../lib/paths.js";
import { vhostNames } from "./vhosts.js";

export const parameterPath = (component, vhost, name) => `parameters/${path(component, vhost, name)}`;

// Return the virtual host of a displayed URI, if it is one of this broker. `implied` is that of a URI without a path.
export function localVhost(uri = "", implied = "/") {
  const [isLocal, vhost] = /^amqps?:\/\/(?:\/(.*))?$/s.exec(uri) ?? [];
  return isLocal && (vhost ? decodeName(vhost) : implied);
}

const text = (name, label, options) => ({ name, label, half: true, errors: new RegExp(`\\b${name}\\b`), ...options });

const numeric = (name, label, placeholder) => text(name, label, { type: "number", min: 0, step: "any", placeholder });

const URI_EXAMPLE = "amqps://user:password@host/vhost";

const uris = (name, label, hint) =>
  text(name, label, { half: false, required: true, class: "mono", placeholder: URI_EXAMPLE, hint });

const flowFields = (prefetchKey) => [
  numeric(prefetchKey, "Messages in flight", "1000"),
  numeric("reconnect-delay", "Reconnect delay (seconds)", "5"),
];

// To the broker, a shovel's URI without a host and a path is the virtual host `/`, wherever the shovel
// is. In this form it is the shovel's own virtual host, so other virtual hosts are spelled out.
const BARE_URI = /(?<!\S)amqp:\/\/([^\s/?]*@)?(?=$|[\s?])/g;
const withVhost = (uris, vhost) => uris.replace(BARE_URI, (uri) => `${uri}/${path(vhost)}`);

function shovelWarnings(value) {
  const [source, destination] = ["src", "dest"].map((end) => withVhost(toInput(value[`${end}-uri`]), "/"));
  const [queue, target] = [value["src-queue"], value["dest-queue"]];
  const hasExchange = "dest-exchange" in value;
  const isEndless = (value["src-delete-after"] ?? value["delete-after"] ?? "never") === "never";
  if (queue && queue === target && source === destination && isEndless) {
    throw new Error("This shovel would move the messages of a queue to the same queue, forever.");
  }
  const route = hasExchange ? "the destination exchange" : "its own exchange and routing key";
  return [
    !target && `Without a destination queue, a message leaves the source and is discarded if ${route} cannot route it there`,
    !target && !hasExchange && source === destination && "Both ends are the same virtual host, so messages will circulate forever",
  ];
}

export const SHOVEL = {
  component: "shovel",
  noun: "shovel",
  afterDeletion: ({ details }) =>
    details.src_exchange === undefined
      ? "Messages that it has not moved stay in the source queue."
      : "Its queue at the source is deleted too, with the messages that it has not moved.",
  defaults: { "src-uri": "amqp://" },
  spellsOutVhost: true,
  warningsOf: shovelWarnings,
  fields: [
    uris("src-uri", "Source URI", "amqp:// is the shovel's virtual host, and amqp:///NAME another. Separate alternative URIs with spaces."),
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
  afterDeletion: () => "Its links stop, and messages that wait upstream for a federated exchange are discarded.",
  fields: [
    uris("uri", "URI", "Separate alternative URIs, such as the nodes of a cluster, with spaces."),
    text("exchange", "Upstream exchange", { placeholder: "Same name as here" }),
    text("queue", "Upstream queue", { placeholder: "Same name as here" }),
    numeric("message-ttl", "Message TTL upstream (ms)", "Unlimited"),
    numeric("max-hops", "Maximum hops", "1"),
    ...flowFields("prefetch-count"),
  ],
};

const toInput = (value = "") => (Array.isArray(value) ? value.join(" ") : display(value));

function fromInput({ name, type }, input) {
  if (type === "number") return parseNumber(input);
  if (!name.endsWith("uri")) return input;
  const words = input.trim().split(/\s+/);
  return words.length > 1 ? words : words[0];
}

// Apply only the fields that the user has changed, so that other values keep their exact form.
function edited(fields, original, shown, inputs) {
  const value = { ...original };
  for (const field of fields) {
    const input = inputs[field.name];
    if (input === shown[field.name]) continue;
    if (input === "") delete value[field.name];
    else value[field.name] = fromInput(field, input);
  }
  return value;
}

const mapUris = (inputs, convert) =>
  Object.fromEntries(Object.entries(inputs).map(([key, input]) => [key, key.endsWith("uri") ? convert(input) : input]));

// Describe the dialog that edits `existing`, which has a `vhost` and a `name`, or that adds a link.
export async function linkDialog({ component, noun, defaults, fields, spellsOutVhost, warningsOf }, existing) {
  // The broker hides the passwords from this page, and keeps each one that comes back hidden.
  const stored = existing && (await getVerbatim(parameterPath(component, existing.vhost, existing.name)));
  const original = stored?.value ?? {};
  const spelledOut = (inputs, own, meant) =>
    spellsOutVhost && own !== "/" ? mapUris(inputs, (input) => withVhost(input, meant)) : inputs;
  const shown = spelledOut(Object.fromEntries(fields.map(({ name }) => [name, toInput(original[name])])), existing?.vhost, "/");
  const hasPassword = Object.values(shown).some((input) => input.includes("***"));
  return {
    title: existing ? `Edit ${noun} ${existing.name}` : `Add ${noun}`,
    text: hasPassword && "Leave *** in a URI to keep its password.",
    label: "Save",
    fields: [
      ...(existing ? [] : [{ ...NAME_FIELD, half: true }, vhostField(await vhostNames())]),
      ...fields.map((field) => ({ ...field, value: (existing ? shown : defaults)?.[field.name] })),
    ],
    async submit(inputs, form) {
      const { vhost, name } = existing ?? inputs;
      const resource = parameterPath(component, vhost, name);
      if (existing) await checkUnchanged(resource, stored, `the ${noun} ${name}`);
      else await checkAbsent(resource, `${capitalize(noun)} ${name}`);
      const value = edited(fields, original, shown, spelledOut(inputs, vhost, vhost));
      const [saving] = await review(form, [{ method: "PUT", path: resource, body: { value } }], { warnings: warningsOf?.(value) });
      await send(saving);
      return `${capitalize(noun)} ${name} saved.`;
    },
  };
}
