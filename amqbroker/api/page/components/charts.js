// Time-series charts and sparklines. Samples are { timestamp, sample }, newest first, as in the API.

import { h, svg } from "../lib/dom.js";
import { clockTime, compact, number } from "../lib/format.js";
import { setQuery } from "../lib/router.js";

// Selectable time ranges, in seconds. The broker keeps a day of totals, and at most an hour per queue.
const RANGES = [
  [60, "1 min"],
  [300, "5 min"],
  [600, "10 min"],
  [3600, "1 h"],
  [28800, "8 h"],
  [86400, "24 h"],
];
const DEFAULT_RANGE_S = 600;
const QUEUE_RANGE_MAX_S = 3600;
const POINTS = 120;
const SAMPLE_INTERVAL_S = 5;
const TICK_INTERVALS_S = [15, 60, 120, 300, 900, 3600, 7200, 21600];
const TICKS_MAX = 5;

const rangeOf = (query) => Math.min(Math.max(Number(query.get("span")) || DEFAULT_RANGE_S, 60), 86400);

// Return the query string that makes the API include samples.
export function sampleParameters(query) {
  const range = Math.round(rangeOf(query));
  const step = Math.max(SAMPLE_INTERVAL_S, Math.round(range / POINTS));
  return ["msg_rates", "lengths"].map((kind) => `${kind}_age=${range}&${kind}_incr=${step}`).join("&");
}

// Convert the samples of a counter to rates per second.
const toRates = (samples) =>
  samples.slice(0, -1).map(({ timestamp, sample }, index) => {
    const previous = samples[index + 1];
    return { timestamp, sample: (1000 * Math.max(0, sample - previous.sample)) / (timestamp - previous.timestamp) };
  });

export function trafficCharts(counters, lengths, query, { isQueue = false } = {}) {
  const samplesOf = (source, key) => source?.[`${key}_details`]?.samples ?? [];
  const rates = (name, key) => ({ name, samples: toRates(samplesOf(counters, key)) });
  const length = (name, key) => ({ name, samples: samplesOf(lengths, key) });
  const range = rangeOf(query);
  const ranges = RANGES.filter(([seconds]) => !isQueue || seconds <= QUEUE_RANGE_MAX_S);
  return h(
    "section",
    { key: "traffic" },
    h("div", { class: "section-header" }, h("h2", {}, "Traffic"), rangePicker(ranges, range)),
    h(
      "div",
      { class: "columns" },
      chart("Message rates", "/s", range, [
        rates("Published", "publish"),
        rates("Delivered", "deliver_get"),
        rates("Acknowledged", "ack"),
      ]),
      chart("Queued messages", "", range, [
        length("Ready", "messages_ready"),
        length("Unacknowledged", "messages_unacknowledged"),
      ]),
    ),
  );
}

const rangePicker = (ranges, current) =>
  h(
    "div",
    { class: "segmented", role: "group", "aria-label": "Time range" },
    ranges.map(([span, label]) =>
      h(
        "button",
        { key: span, type: "button", "aria-pressed": String(span === current), onclick: () => setQuery({ span }) },
        label,
      ),
    ),
  );

// Return round values from 0 to at least `max`, in at most four steps.
function valueTicks(max) {
  const power = 10 ** Math.floor(Math.log10(Math.max(1, max / 4)));
  const step = [1, 2, 5, 10].map((factor) => factor * power).find((size) => 4 * size >= max);
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, index) => index * step);
}

// Return the round local times within the range.
function timeTicks(end, range) {
  const step = 1000 * TICK_INTERVALS_S.find((interval) => range / interval <= TICKS_MAX);
  const zoneOffset = new Date(end).getTimezoneOffset() * 60000;
  const ticks = [];
  for (let time = end - ((end - zoneOffset) % step); time >= end - range * 1000; time -= step) ticks.push(time);
  return ticks;
}

// Draw a line with its shaded area. Coordinates are percentages of the plot.
function line(points, index) {
  if (!points.length) return null;
  const text = points.map(([x, y]) => `${x.toFixed(2)},${y.toFixed(2)}`).join(" ");
  return svg(
    "g",
    { class: `series-${index}` },
    index === 0 && svg("polygon", { points: `${points[0][0]},100 ${text} ${points.at(-1)[0]},100` }),
    svg("polyline", { points: text }),
  );
}

const STRETCHED = { viewBox: "0 0 100 100", preserveAspectRatio: "none" };

function chart(title, unit, range, series) {
  const end = Math.max(0, ...series.map(({ samples }) => samples[0]?.timestamp ?? 0)) || Date.now();
  const values = valueTicks(Math.max(1, ...series.flatMap(({ samples }) => samples.map(({ sample }) => sample))));
  const x = (time) => 100 * (1 - (end - time) / 1000 / range);
  const y = (value) => 100 * (1 - value / values.at(-1));
  const format = (point) => `${number(point?.sample ?? 0)}${unit}`;
  const legend = (pick) =>
    series.map(({ name, samples }, index) =>
      h("span", { class: `legend series-${index}` }, name, " ", h("b", {}, format(pick(samples)))),
    );
  const attributes = {
    class: "plot",
    role: "img",
    "aria-label": `${title}: ${series.map(({ name, samples }) => `${name} ${format(samples[0])}`).join(", ")}`,
    onpointermove: (event) => showTooltip(event, series[0].samples, x, legend),
  };
  // Only the inner <svg> is stretched, so that the labels are not distorted.
  const plot = svg(
    "svg",
    attributes,
    values.map((value) => [
      svg("line", { class: "grid", x1: 0, x2: "100%", y1: `${y(value)}%`, y2: `${y(value)}%` }),
      svg("text", { class: "value-tick", x: -8, y: `${y(value)}%` }, compact(value)),
    ]),
    timeTicks(end, range).map((time) => [
      svg("line", { class: "grid time", x1: `${x(time)}%`, x2: `${x(time)}%`, y1: 0, y2: "100%" }),
      svg("text", { class: "time-tick", x: `${x(time)}%`, y: "100%", dy: 18 }, clockTime(time, range < 120)),
    ]),
    svg(
      "svg",
      STRETCHED,
      series.map(({ samples }, index) =>
        line(
          samples.map((point) => [x(point.timestamp), y(point.sample)]),
          index,
        ),
      ),
    ),
    svg("line", { class: "cursor", key: "cursor", frozen: true, y1: 0, y2: "100%" }),
  );
  return h(
    "figure",
    { class: "card chart", key: title },
    h(
      "figcaption",
      {},
      h("h3", {}, title),
      legend((samples) => samples[0]),
    ),
    h("div", { class: "plot-area" }, plot, h("div", { class: "tooltip", frozen: true, "aria-hidden": "true" })),
  );
}

function showTooltip({ currentTarget: plot, clientX }, samples, x, legend) {
  if (!samples.length) return;
  const { left, width } = plot.getBoundingClientRect();
  const distances = samples.map(({ timestamp }) => Math.abs(x(timestamp) - (100 * (clientX - left)) / width));
  const index = distances.indexOf(Math.min(...distances));
  const { timestamp } = samples[index];
  for (const name of ["x1", "x2"]) plot.querySelector(".cursor").setAttribute(name, `${x(timestamp)}%`);
  const tooltip = plot.nextElementSibling;
  tooltip.classList.toggle("right", x(timestamp) < 50);
  tooltip.replaceChildren(h("b", {}, clockTime(timestamp, true)), ...legend((points) => points[index]));
}

export function sparkline(values, label) {
  const max = Math.max(1, ...values);
  const points = values.map((value, index) => [
    100 - (100 * index) / Math.max(1, values.length - 1),
    100 * (1 - value / max),
  ]);
  const className = values.some(Boolean) ? "sparkline" : "sparkline flat";
  return svg("svg", { ...STRETCHED, class: className, role: "img", "aria-label": label }, line(points, 0));
}
