// Selection in the queue list, and actions on all selected queues. The checkboxes hold the state.

import { confirmAction, openDialog } from "../components/dialogs.js";
import { button } from "../components/elements.js";
import { showError } from "../components/toasts.js";
import { request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { path } from "../lib/paths.js";
import { inFlightCount, inFlightWarning, purgeableCount, waitingCount } from "./message-states.js";

const NAMED_MAX = 5;
const checkboxes = () => [...document.querySelectorAll(".select")];
const selection = () =>
  checkboxes()
    .filter((box) => box.checked)
    .map(({ dataset }) => ({ ...dataset }));

function selectAll(isSelected) {
  for (const box of checkboxes()) box.checked = isSelected;
  updateSelectAll();
}

function updateSelectAll() {
  const box = document.getElementById("select-all");
  if (!box) return;
  const selected = selection().length;
  box.checked = selected === checkboxes().length;
  box.indeterminate = selected > 0 && !box.checked;
}

export const SELECT_COLUMN = {
  title: "Select",
  className: "select-column",
  header: () =>
    h("input", {
      type: "checkbox",
      id: "select-all",
      "aria-label": "Select all",
      onchange: (event) => selectAll(event.currentTarget.checked),
    }),
  cell: (queue) =>
    h("input", {
      type: "checkbox",
      class: "select",
      "aria-label": `Select ${queue.name}`,
      "data-vhost": queue.vhost,
      "data-name": queue.name,
      "data-waiting": waitingCount(queue),
      "data-purgeable": purgeableCount(queue),
      "data-in-flight": inFlightCount(queue),
      onchange: updateSelectAll,
    }),
};

const sum = (queues, field) => queues.reduce((total, queue) => total + Number(queue[field]), 0);

function describe(queues) {
  const names = queues
    .slice(0, NAMED_MAX)
    .map(({ name }) => name)
    .join(", ");
  return `${plural(queues.length, "queue")} (${names}${queues.length > NAMED_MAX ? ", …" : ""})`;
}

// Apply an action to each queue in turn. One failure does not stop the others.
async function applyToAll(queues, action, summarize) {
  const problems = [];
  let [succeeded, total] = [0, 0];
  for (const { vhost, name } of queues) {
    try {
      const { messages, warning } = await action(`queues/${path(vhost, name)}`);
      succeeded += 1;
      total += messages;
      if (warning) problems.push(`${name}: ${warning}`);
    } catch (error) {
      problems.push(`${name}: ${error.message}`);
    }
  }
  if (!succeeded) throw new Error(problems.join("\n"));
  if (problems.length) showError(problems.join("\n"));
  selectAll(false);
  return summarize(plural(succeeded, "queue"), plural(total, "message"));
}

function purgeSelected() {
  const queues = selection();
  const purge = (resource) => request("DELETE", `${resource}/contents?report=true`);
  confirmAction({
    title: "Purge selected queues",
    text: `Purge ${plural(sum(queues, "purgeable"), "message")} from ${describe(queues)}? This cannot be undone.`,
    label: "Purge",
    submit: () => applyToAll(queues, purge, (done, messages) => `Purged ${messages} from ${done}.`),
  });
}

function deleteSelected() {
  const queues = selection();
  const remove = (resource) => request("DELETE", `${resource}?report=true`);
  const warning = inFlightWarning(sum(queues, "inFlight"));
  confirmAction({
    title: "Delete selected queues",
    text:
      `Delete ${describe(queues)}? ` +
      `This discards ${plural(sum(queues, "purgeable"), "message")}${warning} and cannot be undone.`,
    label: "Delete",
    submit: () => applyToAll(queues, remove, (done, messages) => `Deleted ${done} containing ${messages}.`),
  });
}

function moveSelected() {
  const queues = selection();
  openDialog({
    title: "Move messages",
    text: `Move ${plural(sum(queues, "waiting"), "message")} from ${describe(queues)}.`,
    fields: [{ name: "destination", label: "Destination queue", required: true, errors: /./ }],
    label: "Move",
    submit({ destination }) {
      const move = (resource) => request("POST", `${resource}/move`, { destination });
      return applyToAll(queues, move, (done, messages) => `Moved ${messages} from ${done} to ${destination}.`);
    },
  });
}

export const bulkActions = () =>
  h(
    "div",
    { class: "actions bulk-actions", key: "bulk", role: "group", "aria-label": "Selected queues" },
    button("Move selected", moveSelected, { icon: "move" }),
    button("Purge selected", purgeSelected, { icon: "purge", variant: "danger" }),
    button("Delete selected", deleteSelected, { icon: "trash", variant: "danger" }),
  );
