// The replicas of a queue.

import { badge, card, status } from "../components/elements.js";
import { table } from "../components/table.js";
import { h } from "../lib/dom.js";

// Quorum queues and streams list all members. Classic queues list only the mirrors that are running.
export function replicasOf({ node, state, members, online, slave_nodes: mirrors = [], in_sync: inSync }) {
  return [...new Set([node, ...(members ?? mirrors)])].map((name) => ({
    name,
    isLeader: name === node,
    isDown: name === node ? state === "down" : Boolean(online) && !online.includes(name),
    isInSync: inSync?.includes(name) ?? name === node,
  }));
}

export function replicaBadge(queue) {
  const replicas = replicasOf(queue);
  const healthy = replicas.filter(({ isDown, isInSync }) => isInSync && !isDown).length;
  const title = `${healthy} of ${replicas.length} replicas in sync`;
  return (
    replicas.length > 1 && badge(`${healthy}/${replicas.length}`, healthy < replicas.length ? "warning" : "", title)
  );
}

function replicaStatus({ isDown, isInSync }) {
  if (isDown) return status("down", "critical");
  return isInSync ? status("in sync", "ok") : status("out of sync", "warning");
}

const COLUMNS = [
  { title: "Node", cell: ({ name }) => h("b", {}, name) },
  { title: "Role", cell: ({ isLeader }) => (isLeader ? badge("Leader", "accent") : badge("Mirror")) },
  { title: "State", cell: replicaStatus },
];

function hintFor(queue) {
  if (queue.members) return null;
  if (queue.in_sync) return "Mirrors of a classic queue are listed only while their nodes are running.";
  return "This queue is not replicated. A cluster replicates durable queues by default.";
}

export function replicasTab(queue) {
  const hint = hintFor(queue);
  return card("Replicas", [
    table("Replicas", COLUMNS, replicasOf(queue)),
    hint && h("p", { class: "card-footer" }, hint),
  ]);
}
