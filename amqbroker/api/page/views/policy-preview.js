// The queues that a policy matches, and the messages that saving it could discard. The broker does
// the matching and sorting, so the responses stay small however many queues there are.

import { ApiError, get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { number, plural } from "../lib/format.js";
import { display } from "../lib/json.js";
import { path } from "../lib/paths.js";
import { isStream } from "./stream.js";

const NAMED_MAX = 5;
const CHECKED_MAX = 100;
const DEBOUNCE_MS = 300;
// Maps each `apply-to` value that covers queues to the queue list's type filter.
const TYPE_FILTERS = new Map([
  ["all", ""],
  ["queues", ""],
  ["classic_queues", "classic"],
  ["quorum_queues", "quorum"],
  ["streams", "stream"],
]);

function matchingQueues({ vhost, pattern, target }, parameters) {
  const query = new URLSearchParams({
    page: 1,
    // The list's filter ignores case, but policies do not.
    name: pattern && `(?-i)${pattern}`,
    use_regex: true,
    type: TYPE_FILTERS.get(target),
    columns: "name,type,messages_ready,message_bytes,consumers",
    ...parameters,
  });
  return get(`queues/${path(vhost)}?${query}`);
}

const nameList = (names, total) => `${names.slice(0, NAMED_MAX).join(", ")}${total > NAMED_MAX ? ", …" : ""}`;
const isBadPattern = (error) => error instanceof ApiError && error.status === 400;

async function describeMatches(values) {
  if (!TYPE_FILTERS.has(values.target)) return "";
  try {
    const { items, filtered_count: total } = await matchingQueues(values, { page_size: NAMED_MAX });
    const names = items.map(({ name }) => name);
    return total ? `Matches ${plural(total, "queue")}: ${nameList(names, total)}` : "Matches no queues.";
  } catch (error) {
    return `Cannot list the matching queues${isBadPattern(error) ? " for this pattern." : `: ${error.message}`}`;
  }
}

// Return a line that names the matching queues, and a function that updates it from a form's values.
export function matchPreview() {
  const element = h("small", { id: "policy-matches", role: "status" });
  let [timer, latest] = [0, ""];
  function update({ vhost, pattern, target }) {
    const key = JSON.stringify([vhost, pattern, target]);
    if (key === latest) return;
    latest = key;
    clearTimeout(timer);
    timer = setTimeout(async () => {
      const text = await describeMatches({ vhost, pattern, target });
      if (key === latest) element.textContent = text;
    }, DEBOUNCE_MS);
  }
  return [element, update];
}

// The keys that can discard queued messages. `message-ttl` cannot: a message's deadline is fixed when
// it is enqueued. `sort` is the column that puts the queues at risk first.
const EXCESS = "Excess messages are dropped or dead-lettered at once, unless the overflow mode rejects publishes.";
const RISKS = [
  {
    key: "max-length",
    sort: "messages_ready",
    affects: (queue, limit) => !isStream(queue) && queue.messages_ready > limit,
    describe: (queues, setting) => `Queues that exceed ${setting}: ${queues}. ${EXCESS}`,
  },
  {
    key: "max-length-bytes",
    sort: "message_bytes",
    affects: (queue, limit) => queue.message_bytes > limit,
    describe: (queues, setting) => `Queues that exceed ${setting}: ${queues}. ${EXCESS}`,
  },
  {
    key: "max-age",
    sort: "messages_ready",
    affects: (queue) => isStream(queue) && queue.messages_ready > 0,
    describe: (queues, setting) =>
      `Streams with messages: ${queues}. With ${setting}, older messages are removed at once.`,
  },
  {
    key: "expires",
    sort: "messages_ready",
    affects: (queue, limit) => limit >= 0 && !isStream(queue) && queue.messages_ready > 0 && queue.consumers === 0,
    describe: (queues, setting) =>
      `Queues without consumers: ${queues}. With ${setting}, an unused queue is deleted with its messages.`,
  },
];

async function warning({ key, sort, affects, describe }, values, definition) {
  const limit = Number(display(definition[key]));
  // The broker refuses an invalid limit when the policy is saved.
  if (limit < 0) return "";
  const { items } = await matchingQueues(values, { sort, sort_reverse: true, page_size: CHECKED_MAX });
  const names = items
    .filter((queue) => affects(queue, limit))
    .map((queue) => `${queue.name} (${number(queue.messages_ready)} ready)`);
  return names.length ? describe(nameList(names, names.length), `${key} ${display(definition[key])}`) : "";
}

// Return a warning for each key of `definition` that could discard queued messages.
export async function lossWarnings(values, definition) {
  if (!TYPE_FILTERS.has(values.target)) return [];
  const risks = RISKS.filter(({ key }) => key in definition);
  try {
    return (await Promise.all(risks.map((risk) => warning(risk, values, definition)))).filter(Boolean);
  } catch (error) {
    // Saving reports an invalid pattern, with the right position.
    if (isBadPattern(error)) return [];
    throw error;
  }
}
