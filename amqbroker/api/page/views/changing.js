// Changes of a queue while clients use it: a pause, and other arguments.

import { changed } from "../parts/address.js";
import { ask } from "../parts/api.js";
import { write } from "../parts/exact.js";
import { folded, form } from "../parts/forms.js";
import { action, attempt, say } from "../parts/notices.js";
import { settingFields, settingsIn } from "../parts/settings.js";

const TYPE = "x-queue-type";

export const pauseButton = (source, { state }) =>
  state === "paused"
    ? action("Resume", () =>
        attempt("Its consumers get messages again.", () => ask("PUT", `${source}/resume`)),
      )
    : action("Pause", () =>
        attempt("Its consumers get nothing until you resume.", () => ask("PUT", `${source}/pause`)),
      );

// Only the differences are sent: JSON cannot express all values that a client may have declared. What
// is no longer among the fields is removed.
export function argumentForm(source, { arguments: given }) {
  const change = async (values) => {
    const wanted = settingsIn("q", values);
    const removed = Object.keys(given).filter((name) => !(name in wanted) && name !== TYPE);
    const differs = ([name, value]) => !Object.hasOwn(given, name) || write(value) !== write(given[name]);
    const changes = [...removed.map((name) => [name, null]), ...Object.entries(wanted).filter(differs)];
    if (!changes.length) return say("The arguments are as they were.");
    await ask("PUT", `${source}/arguments`, Object.fromEntries(changes));
    say("The arguments are changed.");
    changed();
  };
  return folded("Change the arguments", form([settingFields("q", given)], "Change", change));
}
