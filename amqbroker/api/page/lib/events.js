// The wording and the tone of the events in the event log. Unknown actions are shown by their names.

import { capitalize, plural } from "./format.js";

// Each entry is [title, tone, icon].
const ACTIONS = {
  add_user: ["User added", "info", "user"],
  add_vhost: ["Virtual host added", "info", "vhost"],
  alarm_cleared: ["Alarm cleared", "ok", "ok"],
  alarm_set: ["Alarm raised", "critical", "critical"],
  bind: ["Binding added", "", "link"],
  change_password: ["Password changed", "info", "user"],
  change_queue: ["Queue settings changed", "info", "edit"],
  clear_parameter: ["Parameter deleted", "warning", "trash"],
  clear_permissions: ["Permissions removed", "info", "user"],
  clear_policy: ["Policy deleted", "info", "policy"],
  close_connection: ["Connection closed", "warning", "connection"],
  damage_found: ["Disk damage found", "critical", "critical"],
  declare_exchange: ["Exchange declared", "", "add"],
  declare_queue: ["Queue declared", "", "add"],
  delete_exchange: ["Exchange deleted", "critical", "trash"],
  delete_messages: ["Messages deleted", "critical", "trash"],
  delete_queue: ["Queue deleted", "critical", "trash"],
  delete_scheduled: ["Scheduled messages cancelled", "warning", "trash"],
  delete_user: ["User deleted", "warning", "user"],
  delete_vhost: ["Virtual host deleted", "critical", "trash"],
  deliver_now: ["Retry delay ended", "info", "play"],
  deliver_scheduled: ["Scheduled messages delivered early", "info", "play"],
  disk_failed: ["Disk failed", "critical", "critical"],
  disk_fast: ["Disk is fast again", "ok", "ok"],
  disk_full: ["Disk full", "critical", "critical"],
  disk_slow: ["Disk is slow", "warning", "warning"],
  events_dropped: ["Too many routine events to record", "warning", "warning"],
  failover: ["Failover or handover", "warning", "server"],
  get: ["Messages taken", "warning", "consumer"],
  import_definitions: ["Definitions imported", "info", "upload"],
  leader_changed: ["Leader changed", "warning", "server"],
  members_changed: ["Cluster changed", "warning", "server"],
  messages_lost: ["Messages lost", "critical", "critical"],
  move_ended: ["Move finished", "info", "move"],
  move_messages: ["Messages moved", "info", "move"],
  node_demoted: ["Lagging node demoted", "warning", "server"],
  node_reinstated: ["Node reinstated", "ok", "server"],
  node_cut_off: ["Node cut off from the cluster", "critical", "server"],
  node_rejoined: ["Node rejoined the cluster", "ok", "server"],
  node_started: ["Node started", "ok", "server"],
  node_stopped: ["Node stopped", "warning", "server"],
  pause_queue: ["Queue paused", "warning", "pause"],
  purge_queue: ["Queue purged", "critical", "purge"],
  reload: ["Configuration reloaded", "info", "refresh"],
  repaired: ["Damage repaired", "ok", "ok"],
  resume_queue: ["Queue resumed", "ok", "play"],
  set_parameter: ["Parameter set", "info", "edit"],
  set_permissions: ["Permissions set", "info", "user"],
  set_policy: ["Policy set", "info", "policy"],
  set_stream_offset: ["Stream offset set", "info", "edit"],
  set_user_tags: ["User tags set", "info", "user"],
  set_vhost_limits: ["Virtual host limits set", "info", "vhost"],
  unbind: ["Binding removed", "", "link"],
};

export function styleOf({ action, details }) {
  const [title, tone, icon] = ACTIONS[action] ?? [capitalize(action.replace(/[_-]/g, " ")), "info", "edit"];
  if (details.after_crash) return { title: "Node started after a crash", tone: "warning", icon };
  if (action === "move_messages" && details.wait === false) return { title: "Move started", tone, icon };
  if (action === "move_ended" && details.state !== "done") return { title: `Move ${details.state}`, tone: "warning", icon };
  return { title, tone, icon };
}

// Return the API's `text` for a filter, in which a word also matches the titles that the page shows.
export function filterText(text) {
  const titled = (word) =>
    Object.entries(ACTIONS).flatMap(([action, [title]]) => (title.toLowerCase().includes(word) ? `"${action}"` : []));
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  return words.map((word) => [word, ...titled(word)].join("|")).join(" ");
}

function destinationOf({ destination, destinations, other_destinations: others }) {
  if (!destinations) return destination || "their original queues";
  return destinations.join(", ") + (others ? ` and ${plural(others, "other queue")}` : "");
}

// Return the details that are worth reading without opening the event.
export function gistOf({ action, details, node }) {
  const { messages, reason, text, from, queues, source, changed, ids, dropped, dead_lettered: deadLettered, unknown } = details;
  const upTo = details.later > 0 ? "up to " : "";
  // A move that runs in the background has its count in the event of its end.
  const hasCount = typeof messages === "number" && details.wait !== false;
  return [
    hasCount && plural(messages, "message"),
    dropped > 0 && `${upTo}${plural(dropped, "message")} dropped`,
    deadLettered > 0 && `${upTo}${plural(deadLettered, "message")} dead-lettered`,
    upTo && `of which ${plural(details.later, "message")} only when a timer ends or a consumer stops`,
    unknown > 0 && `unknown losses in ${plural(unknown, "queue")}`,
    details.dead_ends && [details.dead_ends].flat().join(". "),
    Array.isArray(ids) && ids.join(", "),
    action.startsWith("move_") && `to ${destinationOf(details)}`,
    action === "failover" && `took over ${plural(queues, "queue")}`,
    ["drain", "revive"].includes(action) && `node ${details.node ?? node}`,
    (from ?? source) && `from ${from ?? source}`,
    Array.isArray(changed) && (changed.join(", ") || "nothing changed"),
    reason,
    text,
  ]
    .filter(Boolean)
    .join(" · ");
}

const INTERFACES = { amqp: "AMQP", ctl: "ctl", http: "the HTTP API", ui: "the web UI" };

export function originOf({ user, via, address, node }) {
  if (via === "signal") return `By SIGHUP on ${node}`;
  if (via === "broker") return `On ${node}`;
  return `By ${user || "an unknown user"} through ${INTERFACES[via] ?? via}${address && ` from ${address}`}`;
}
