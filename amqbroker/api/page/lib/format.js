// Formatting of numbers, sizes, durations and times. A missing value becomes an empty string.

const isMissing = (value) => value === null || value === undefined || value === "";

// toLocaleString() builds a formatter on every call, which is slow for large tables.
const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const ONE_DECIMAL = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const number = (value) => (isMissing(value) ? "" : (Math.abs(value) < 10 ? ONE_DECIMAL : WHOLE).format(value));

export const compact = (value) => COMPACT.format(value);

export const rate = (value) => `${number(value ?? 0)}/s`;

export const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;

export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

export function bytes(value) {
  if (isMissing(value)) return "";
  let unit = 0;
  let size = value;
  while (size >= 1024 && unit + 1 < BYTE_UNITS.length) {
    size /= 1024;
    unit += 1;
  }
  return `${number(unit ? size : Math.round(size))} ${BYTE_UNITS[unit]}`;
}

const TIME_UNITS = [
  ["d", 86400],
  ["h", 3600],
  ["min", 60],
  ["s", 1],
];

// Use the two largest units, as in "3 h 20 min".
export function duration(seconds) {
  if (isMissing(seconds)) return "";
  const index = TIME_UNITS.findIndex(([, size]) => seconds >= size);
  if (index < 0) return "0 s";
  const [unit, size] = TIME_UNITS[index];
  const major = `${Math.floor(seconds / size)} ${unit}`;
  const next = TIME_UNITS[index + 1];
  const minor = next ? Math.floor((seconds % size) / next[1]) : 0;
  return minor ? `${major} ${minor} ${next[0]}` : major;
}

export const dateTime = (ms) =>
  new Date(ms).toLocaleString("en", { dateStyle: "medium", timeStyle: "long", hourCycle: "h23" });

export const clockTime = (ms, withSeconds) => new Date(ms).toTimeString().slice(0, withSeconds ? 8 : 5);
