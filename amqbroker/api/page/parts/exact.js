// JSON whose numbers stay as they are. JavaScript rounds integers above 2^53, so these become texts
// with a mark, and numbers again when they are written.

// Nobody else's text begins like this.
const MARK = `number ${Math.random().toString().slice(2)}:`;
// A string need not end. Otherwise each escaped quotation mark in it would begin another search.
const STRING = String.raw`"[^"\\]*(?:\\.[^"\\]*)*"?`;
const TOKENS = new RegExp(String.raw`${STRING}|-?\d[\d.eE+-]*`, "gs");
const PIECES = new RegExp(String.raw`${STRING}|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s"[\]{},:]+`, "gs");
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");

const isRounded = (token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));

// With `keepAll` not even 1.0 becomes 1: for documents that are only passed on.
export function parse(text, keepAll = false) {
  const isKept = (token) => token[0] !== '"' && (keepAll || isRounded(token));
  return JSON.parse(text.replace(TOKENS, (token) => (isKept(token) ? JSON.stringify(MARK + token) : token)));
}

export const write = (value, indent) => JSON.stringify(value, null, indent).replace(MARKED, "$1");

// The same JSON with a line for each value. Null if it is no JSON, or would have more than `most`
// characters: indentation multiplies the size by the depth.
export function indented(text, most) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let found = "";
  let depth = 0;
  const newLine = (step) => `\n${"  ".repeat((depth += step))}`;
  for (const [piece] of text.matchAll(PIECES)) {
    if (piece === "[" || piece === "{") found += piece + newLine(1);
    else if (piece === "]" || piece === "}") found += newLine(-1) + piece;
    else if (piece === ",") found += piece + newLine(0);
    else found += piece === ":" ? ": " : piece;
    if (found.length > most) return null;
  }
  return found;
}

// A value in a cell of a table: texts without quotation marks.
export const shown = (value) => (typeof value === "string" && !value.startsWith(MARK) ? value : write(value));

// The number in a field, as it is written. A field also takes 007 and .5, which JSON does not.
export const numberIn = (text) => (/^-?(0(?!\d)|[1-9])/.test(text) ? parse(text, true) : Number(text));

// What somebody typed into a field for JSON, which may be empty.
export function typed(text) {
  if (!text.trim()) return {};
  try {
    JSON.parse(text);
    return parse(text, true);
  } catch (error) {
    throw new Error(`This is no JSON: ${error.message}`);
  }
}
