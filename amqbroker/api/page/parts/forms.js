// Forms of labelled fields. A refusal stands beside the field that it is about until the next try.

import { h } from "./dom.js";

// The forms that wait for the broker.
const busy = new WeakSet();

// `act` gets the values of the fields. `fields` may have elements with more fields among them.
export function form(fields, label, act, kind = "main") {
  return h(
    "form",
    { key: label, onsubmit: (event) => submitted(event, act) },
    fields.map((one) => (one instanceof Node ? one : field(one))),
    h("div", {}, h("button", { class: kind }, label), place()),
  );
}

const place = () => h("p", { class: "refusal", role: "alert", own: true });

async function submitted(event, act) {
  event.preventDefault();
  const made = event.currentTarget;
  if (busy.has(made)) return;
  busy.add(made);
  forgive(made);
  try {
    await act(valuesOf(made), made);
  } catch (error) {
    refuse(made, error.message);
  } finally {
    busy.delete(made);
  }
}

function valuesOf(made) {
  const values = {};
  for (const each of made.elements) {
    if (each.name) values[each.name] = each.type === "checkbox" ? each.checked : textOf(each);
  }
  return values;
}

// A field of one line drops the line breaks of its text. They stay unless somebody edits it.
const textOf = ({ type, value, defaultValue }) =>
  type === "text" && value === defaultValue.replace(/[\r\n]/g, "") ? defaultValue : value;

function forgive(made) {
  for (const each of made.querySelectorAll(".refusal")) each.replaceChildren();
  for (const each of made.elements) each.removeAttribute("aria-invalid");
}

function refuse(made, text) {
  const blamed = [...made.elements].find((each) => each.about?.test(text));
  const beside = blamed ? blamed.closest(".field") : made.lastChild;
  beside.querySelector(".refusal").textContent = text;
  if (!blamed) return;
  blamed.setAttribute("aria-invalid", "true");
  const hiding = blamed.closest("details");
  if (hiding) hiding.open = true;
  blamed.focus();
}

// `about` matches the refusals that are about this field.
export function field({ label, about, ...how }) {
  const input = inputOf(how);
  input.about = about;
  const isFlag = how.kind === "checkbox";
  return h(
    "div",
    { class: "field", key: how.name },
    h("label", { class: isFlag && "flag" }, isFlag ? [input, label] : [label, input]),
    place(),
  );
}

function inputOf({ name, value = "", kind = "text", choices, ...more }) {
  if (choices)
    return h(
      "select",
      { name, ...more },
      withChosen(choices, value).map((one) => choice(one, value)),
    );
  if (kind === "textarea") return h("textarea", { name, spellcheck: "false", ...more }, String(value));
  if (kind === "checkbox") return h("input", { name, type: kind, checked: value === true, ...more });
  return h("input", { name, type: kind, value, autocomplete: "off", ...more });
}

// The broker may have a value that the page does not offer.
const withChosen = (choices, chosen) =>
  chosen === "" || choices.some((one) => [one].flat()[0] === chosen) ? choices : [...choices, chosen];

// A choice is a text, or a value and what is shown for it.
function choice(one, chosen) {
  const [value, text] = Array.isArray(one) ? one : [one, one];
  return h("option", { value, selected: value === chosen }, text);
}

// What opens when somebody wants it.
export const folded = (title, ...inside) => h("details", { key: title }, h("summary", {}, title), ...inside);
