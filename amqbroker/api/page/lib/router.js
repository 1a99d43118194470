// The URL fragment holds all view state, as in `#/queues/%2F/orders?tab=messages`, so bookmarks and
// the Back button work.

import { decodeName, path } from "./paths.js";

// Reload the current view now instead of at the next poll.
export const refresh = () => dispatchEvent(new Event("refresh"));

export function currentRoute() {
  const [, names, query] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash);
  return { names: names.split("/").map(decodeName), query: new URLSearchParams(query) };
}

export function url(names, query = {}) {
  const search = new URLSearchParams(query).toString();
  return `#/${path(...names)}${search && `?${search}`}`;
}

export function navigate(...names) {
  location.hash = url(names);
}

// Change query parameters without adding a history entry. An empty value removes its parameter.
export function setQuery(changes) {
  const { names, query } = currentRoute();
  for (const [name, value] of Object.entries(changes)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  history.replaceState(null, "", url(names, query));
  refresh();
}
