// Decorative line icons on a 24 × 24 grid. Each is the data of one SVG path.

import { svg } from "../lib/dom.js";

const circle = (x, y, r) => `M${x - r} ${y}a${r} ${r} 0 1 0 ${2 * r} 0a${r} ${r} 0 1 0 ${-2 * r} 0`;
const RING = circle(12, 12, 9);

const PATHS = {
  overview: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
  clock: `${RING}M12 7v5l3 2`,
  queue: "M3 7h18v10H3zM8 7v10M12.5 7v10M17 7v10",
  exchange: `${circle(5, 12, 2)}${circle(19, 5, 2)}${circle(19, 12, 2)}${circle(19, 19, 2)}M7 12h10M7 12c5 0 4-7 10-7M7 12c5 0 4 7 10 7`,
  connection: "M9 3v5M15 3v5M6 8h12v3a6 6 0 0 1-12 0zM12 17v4",
  channel: "M4 8h16M16 4l4 4-4 4M20 16H4M8 12l-4 4 4 4",
  download: "M12 4v11M7 10l5 5 5-5M4 16v4h16v-4",
  upload: "M12 15V4M7 9l5-5 5 5M4 16v4h16v-4",
  consumer: "M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5",
  policy: "M12 3l8 3v6c0 4-3 7.5-8 9-5-1.5-8-5-8-9V6zM9 12l2 2 4-4",
  link: "M10 14a4 4 0 0 0 5.7 0l4-4a4 4 0 0 0-5.7-5.7l-1.5 1.5M14 10a4 4 0 0 0-5.7 0l-4 4a4 4 0 0 0 5.7 5.7l1.5-1.5",
  vhost: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
  limit: "M5 19a9 9 0 1 1 14 0M12 14l4-5",
  user: `${circle(12, 8, 4)}M4 21c0-4 3.5-6 8-6s8 2 8 6`,
  file: "M6 3h8l5 5v13H6zM14 3v5h5M9 13h7M9 17h7",
  flag: "M5 21V4h14l-3 4.5 3 4.5H5",
  server: "M4 4h16v7H4zM4 13h16v7H4zM8 7.5h.01M8 16.5h.01",
  add: "M12 5v14M5 12h14",
  close: "M6 6l12 12M18 6L6 18",
  edit: "M4 20l1-5L16 4l4 4L9 19zM14 6l4 4",
  send: "M21 3L3 10l8 3 3 8zM21 3L11 13",
  move: "M3 12h13M11 7l5 5-5 5M20 5v14",
  pause: "M9 5v14M15 5v14",
  play: "M7 4l13 8-13 8z",
  purge: "M8 20l-5-5L14 4l7 7-9 9zM8 10l7 7M8 20h13",
  trash: "M4 7h16M9 7V4h6v3M6 7l1 13h10l1-13M10 11v5M14 11v5",
  refresh: "M20 12a8 8 0 1 1-2.5-5.8L20 9M20 4v5h-5",
  search: `${circle(11, 11, 7)}M16 16l5 5`,
  chevron: "M9 6l6 6-6 6",
  ok: `${RING}M8 12l3 3 5-6`,
  info: `${RING}M12 11v5M12 8h.01`,
  warning: "M12 3l10 17H2zM12 10v4M12 17h.01",
  critical: "M8 3h8l5 5v8l-5 5H8l-5-5V8zM12 8v5M12 16h.01",
};

export const icon = (name) =>
  svg("svg", { class: "icon", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: PATHS[name] }));
