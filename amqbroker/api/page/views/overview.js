// The broker at a glance.

import { get, has } from "../parts/api.js";
import { samplesFor, traffic } from "../parts/charts.js";
import { h } from "../parts/dom.js";
import { bytes, duration, number, rate } from "../parts/figures.js";
import { cards, table } from "../parts/table.js";
import { attention } from "./attention.js";
import { rareCards } from "./states.js";
import { welcome } from "./welcome.js";

export async function overview(_names, query) {
  const [found, sentences, nodes] = await Promise.all([
    get(`overview?${samplesFor(query)}`),
    attention(),
    has("monitoring") ? get("nodes") : null,
  ]);
  const { object_totals: totals, queue_totals: sizes, message_stats: stats } = found;
  return {
    title: "Overview",
    body: [
      cards([
        ["Ready", number(sizes.messages_ready)],
        ["Unacknowledged", number(sizes.messages_unacknowledged)],
        ...rareCards(sizes),
        ["Published", rate(stats.publish_details.rate)],
        ["Delivered", rate(stats.deliver_get_details.rate)],
        ["Queues", number(totals.queues)],
        ["Connections", number(totals.connections)],
        ["Channels", number(totals.channels)],
        ["Consumers", number(totals.consumers)],
      ]),
      totals.queues ? sentences : welcome(found.listeners),
      traffic(stats, sizes, query),
      nodes && [h("h2", {}, "Nodes"), nodeTable(nodes)],
    ],
  };
}

function nodeTable(nodes) {
  // A node that is down tells nothing.
  const known = (show) => (node) => node.running && show(node);
  return table(
    [
      { title: "Node", show: (node) => node.name },
      {
        title: "State",
        show: (node) => (node.running ? (node.being_drained ? "drained" : "running") : "down"),
      },
      {
        title: "Memory",
        n: true,
        show: known((node) => `${bytes(node.mem_used)} of ${bytes(node.mem_limit)}`),
      },
      {
        title: "Free disk",
        n: true,
        show: known((node) => `${bytes(node.disk_free)} (alarm at ${bytes(node.disk_free_limit)})`),
      },
      { title: "Files", n: true, show: known((node) => number(node.fd_used)) },
      { title: "Up for", n: true, show: known((node) => duration(node.uptime / 1000)) },
    ],
    nodes,
  );
}
