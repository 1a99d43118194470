// Feature flags, which tools written for RabbitMQ query.

import { card, code, status } from "../components/elements.js";
import { table } from "../components/table.js";
import { get } from "../lib/api.js";

const COLUMNS = [
  { title: "Name", cell: (flag) => code(flag.name) },
  { title: "State", cell: (flag) => status(flag.state, "ok") },
  { title: "Description", className: "name", cell: (flag) => flag.desc },
];

export const featureFlags = async () => ({
  title: "Feature flags",
  description: "Feature flags are listed for compatibility with RabbitMQ tools. All flags are always enabled.",
  body: card("", table("Feature flags", COLUMNS, await get("feature-flags"))),
});
