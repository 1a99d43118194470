// Lets the user review the broker's plan of a change before a form sends it.
//
// A change is a list of requests, each { method, path, body }. The first submission shows the plan in
// the form. The next one plans again, because queues keep filling, and goes ahead unless that is worse.

import { ApiError, ask, request } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { stringify } from "../lib/json.js";
import { confirmAction } from "./dialogs.js";
import { notice } from "./elements.js";
import { NeedsReview, showFormError } from "./forms.js";
import { harmOf, isDeadEnd, planView } from "./plan.js";

const GROWN = "Nothing was changed, because the effect has grown since you saw it. Confirm again to accept this and any further growth.";

const isRefusal = (error) => error instanceof ApiError && error.status < 500;

const fetchPlan = (requests) => ask("plan", { requests });

const withWarnings = (plan, texts) => ({ ...plan, warnings: [...texts.map((text) => ({ text })), ...plan.warnings] });

// Return the plan, with the `requests` that it covers. A batch goes on without those that are refused.
async function planOf(requests, { warnings = [], isBatch }) {
  try {
    return { ...withWarnings(await fetchPlan(requests), warnings.filter(Boolean)), requests };
  } catch (error) {
    if (!isBatch || !isRefusal(error)) throw error;
    const answers = await Promise.allSettled(requests.map((each) => fetchPlan([each])));
    const accepted = requests.filter((_, index) => !answers[index].reason);
    if (!accepted.length) throw error;
    const skipped = answers.map(({ reason }) => reason && `Skipped: ${reason.message}`);
    return planOf(accepted, { warnings: [...warnings, ...skipped] });
  }
}

// A busy queue would never pass an exact comparison. So growth is pointed out once, and after that
// only a new kind of harm stops the change.
function isWorse(plan, { plan: seen, hasGrown }) {
  const [now, before] = [harmOf(plan), harmOf(seen)];
  if (plan.requests.some((each) => !seen.requests.some(({ path }) => path === each.path))) return true;
  if (hasGrown) return Object.keys(now).some((kind) => now[kind] > 0 && before[kind] === 0);
  const place = ({ kind, vhost, name }) => stringify([kind, vhost, name]);
  const known = new Set(seen.losses.map(place));
  return Object.keys(now).some((kind) => now[kind] > before[kind]) || plan.losses.some((row) => !known.has(place(row)));
}

// Maps each form to the plan that it shows.
const reviews = new WeakMap();

function panelOf(form) {
  let panel = form.querySelector(".plan");
  if (!panel) {
    panel = h("div", { class: "plan", role: "region", "aria-label": "Plan", tabindex: -1 });
    form.querySelector(".form-footer").before(panel);
  }
  return panel;
}

function show(form, state, options) {
  reviews.set(form, state);
  const content = [state.hasGrown && notice("warning", GROWN), planView(state.plan, options)];
  panelOf(form).replaceChildren(...content.flat(Infinity).filter(Boolean));
}

// Turn the submit button into a confirmation, until the user edits the form.
function askToConfirm(form, { totals, warnings }) {
  const [panel, submit] = [panelOf(form), form.querySelector(".form-footer > :last-child")];
  panel.focus({ preventScroll: true });
  // The top of a long plan matters most.
  for (const element of [panel, panel.firstChild]) element.scrollIntoView({ block: "nearest" });
  if (!form.querySelector("input, select")) return;
  const { label = submit.textContent } = submit.dataset;
  submit.dataset.label = label;
  submit.textContent = "Confirm";
  submit.classList.toggle("danger", Object.values(totals).some(Boolean) || warnings.some(isDeadEnd));
  form.oninput = () => {
    reviews.delete(form);
    panel.remove();
    submit.textContent = label;
    submit.classList.remove("danger");
  };
}

// Resolve to the requests that may be sent, or throw. A harmless change needs no confirmation.
// - `warnings`: the form's own objections, which the user must confirm too.
// - `listsChanges`: always show the plan, with the definitions that change.
// - `isBatch`: the requests are independent of each other.
export async function review(form, requests, options = {}) {
  const [plan, key] = [await planOf(requests, options), stringify(requests)];
  // The user has cancelled while the broker was planning.
  if (!form.checkVisibility()) throw new NeedsReview();
  const seen = reviews.get(form)?.key === key && reviews.get(form);
  const isHarmless = !options.listsChanges && !Object.values(harmOf(plan)).some(Boolean);
  if (seen ? !isWorse(plan, seen) : isHarmless) return plan.requests;
  show(form, { key, plan, hasGrown: Boolean(seen) }, options);
  askToConfirm(form, plan);
  throw new NeedsReview();
}

export const send = ({ method, path, body }) => request(method, path, body);

// Review one request, send it, and resolve to the response.
export async function change(form, method, path, body, options) {
  await review(form, [{ method, path, body }], options);
  return request(method, path, body);
}

// Open a confirmation that shows the plan at once. `submit` receives the requests that may be sent, and that plan.
export async function confirmChange({ requests, isBatch, submit, ...dialog }) {
  const form = confirmAction({
    ...dialog,
    wide: true,
    submit: async (_values, element) => submit(await review(element, requests, { isBatch }), reviews.get(element)?.plan),
  });
  form.ariaBusy = "true";
  panelOf(form).append(h("p", { class: "muted", role: "status" }, "Asking the broker what this would do…"));
  try {
    show(form, { key: stringify(requests), plan: await planOf(requests, { isBatch }) });
  } catch (error) {
    panelOf(form).remove();
    showFormError(form, error);
  }
  form.ariaBusy = "false";
}

// The same for one DELETE request. `done` receives the response and the plan, and returns the success message.
export const confirmDeletion = (path, { done, label = "Delete", ...dialog }) =>
  confirmChange({ ...dialog, label, requests: [{ method: "DELETE", path }], submit: async ([only], plan) => done(await send(only), plan) });
