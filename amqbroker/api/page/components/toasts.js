// Feedback on actions. A success message disappears by itself; an error stays until dismissed.

import { h } from "../lib/dom.js";
import { refresh } from "../lib/router.js";
import { iconButton } from "./elements.js";
import { icon } from "./icons.js";

const VISIBLE_MS = 6000;
const statusToast = document.getElementById("status-toast");
const errorToast = document.getElementById("error-toast");
let timer = 0;

export function showSuccess(text) {
  statusToast.replaceChildren(icon("ok"), h("p", {}, text));
  clearTimeout(timer);
  timer = setTimeout(() => statusToast.replaceChildren(), VISIBLE_MS);
}

export const dismissError = () => errorToast.replaceChildren();

export function showError(text) {
  errorToast.replaceChildren(icon("critical"), h("p", {}, text), iconButton("Dismiss", "close", dismissError));
}

// Run an action that resolves to its success message, report the outcome, and refresh the view.
export async function perform(action) {
  dismissError();
  try {
    showSuccess(await action());
  } catch (error) {
    showError(error.message);
  }
  refresh();
}
