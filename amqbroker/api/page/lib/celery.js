// Recognizes Celery tasks. Protocol 2 describes a task in the headers, protocol 1 in a JSON body.
// Publishers control both, so no field can be assumed to have its usual type.

import { display, isObject, isString, parse, stringify } from "./json.js";

function parseOrNull(text) {
  try {
    return parse(text, true);
  } catch {
    return null;
  }
}

const oneLine = (value) => (value === undefined || value === null ? "" : stringify(value));

// Return the task in a message, or null.
export function celeryTask(headers, bodyText) {
  const body = parseOrNull(bodyText);
  const isTask = (fields) => isObject(fields) && isString(fields.task) && isString(fields.id);
  const fields = [headers, body].find(isTask);
  if (!fields) return null;
  const [args, kwargs] = Array.isArray(body) ? body : [fields.args, fields.kwargs];
  return {
    ...fields,
    // Applications override argsrepr and kwargsrepr to hide secrets, so those take precedence.
    args: display(fields.argsrepr ?? oneLine(args)),
    kwargs: display(fields.kwargsrepr ?? oneLine(kwargs)),
  };
}

// Format the arguments for one line, as in "42, {'customer': 'acme'}".
export function argumentSummary({ args, kwargs }) {
  const positional = args.replace(/^[([](.*?),?[)\]]$/s, "$1");
  return [positional, kwargs !== "{}" && kwargs].filter(Boolean).join(", ");
}
