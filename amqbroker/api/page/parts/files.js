// Files that the browser saves. In a list for spreadsheets a text stays a text, also one that looks
// like a formula.

import { getPatiently } from "./api.js";
import { h } from "./dom.js";
import { shown } from "./exact.js";

const FORMULA = /^[=+\-@\t\r]/;

function cell(value) {
  if (typeof value === "number") return String(value);
  const text = shown(value ?? "");
  return `"${(FORMULA.test(text) ? `'${text}` : text).replaceAll('"', '""')}"`;
}

const valueAt = (item, path) => path.split(".").reduce((value, name) => value?.[name], item);

// All pages of the list that is shown, in one request: the broker sorts the whole list for each.
// `question` is that of list.js.
export async function saveList(source, columns, question) {
  const known = columns.filter((column) => column.key);
  const keys = known.map((column) => column.key);
  const query = new URLSearchParams({ ...Object.fromEntries(question), page: "all", columns: keys });
  const items = await getPatiently(`${source}?${query}`);
  const lines = [
    known.map((column) => cell(column.title)),
    ...items.map((item) => keys.map((key) => cell(valueAt(item, key)))),
  ];
  saveFile(`${source.split("/")[0]}.csv`, lines.map((line) => line.join(",")).join("\r\n"), "text/csv");
}

export function saveFile(name, text, type) {
  const url = URL.createObjectURL(new Blob([text], { type }));
  h("a", { href: url, download: name }).click();
  URL.revokeObjectURL(url);
}
