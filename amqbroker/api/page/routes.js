// The views, grouped as in the sidebar.
//
// `id` is the first segment of the URL. `index` renders `#/ID`, and `detail` any longer URL. A view
// is an async function of the remaining segments and the query. It returns { title, body }, and
// optionally a `description`, `badges` and `actions` for the page header. With `roles`, the sidebar
// offers the view only to users who have one of them.

import { channels, connection, connections } from "./views/connections.js";
import { consumers } from "./views/consumers.js";
import { definitions } from "./views/definitions.js";
import { events } from "./views/events.js";
import { exchange, exchanges } from "./views/exchanges.js";
import { featureFlags } from "./views/feature-flags.js";
import { help } from "./views/help.js";
import { limits } from "./views/limits.js";
import { links } from "./views/links.js";
import { overview } from "./views/overview.js";
import { operatorPolicy, policies, policy } from "./views/policies.js";
import { queue } from "./views/queue.js";
import { queues } from "./views/queues.js";
import { search } from "./views/search.js";
import { user, users } from "./views/users.js";
import { vhosts } from "./views/vhosts.js";

export const ROUTES = [
  { id: "overview", group: "", label: "Overview", icon: "overview", index: overview },
  { id: "events", group: "", label: "Events", icon: "clock", index: events },
  { id: "queues", group: "Messaging", label: "Queues", icon: "queue", index: queues, detail: queue },
  { id: "search", group: "Messaging", label: "Search", icon: "search", index: search },
  { id: "exchanges", group: "Messaging", label: "Exchanges", icon: "exchange", index: exchanges, detail: exchange },
  { id: "policies", group: "Messaging", label: "Policies", icon: "policy", index: policies, detail: policy },
  { id: "operator-policies", parent: "policies", index: policies, detail: operatorPolicy },
  { id: "links", group: "Messaging", label: "Links", icon: "link", index: links, roles: ["monitoring", "policymaker"] },
  {
    id: "connections",
    group: "Clients",
    label: "Connections",
    icon: "connection",
    index: connections,
    detail: connection,
  },
  { id: "channels", group: "Clients", label: "Channels", icon: "channel", index: channels },
  { id: "consumers", group: "Clients", label: "Consumers", icon: "consumer", index: consumers },
  { id: "vhosts", group: "Administration", label: "Virtual hosts", icon: "vhost", index: vhosts },
  { id: "users", group: "Administration", label: "Users", icon: "user", index: users, detail: user, roles: ["administrator"] },
  { id: "limits", group: "Administration", label: "Limits", icon: "limit", index: limits },
  {
    id: "definitions",
    group: "Administration",
    label: "Definitions",
    icon: "file",
    index: definitions,
    roles: ["administrator"],
  },
  { id: "features", group: "Administration", label: "Feature flags", icon: "flag", index: featureFlags },
  { id: "help", group: "Administration", label: "Help", icon: "info", index: help },
];
