// JSON without loss of precision. JavaScript rounds integers above 2^53, so parse() turns them into
// tagged strings, and stringify() turns those back into numbers.

// Random, so that no real string starts with it.
const TAG = `number ${Math.random().toString().slice(2)}:`;
// The closing quote is optional. Otherwise an unterminated string would be rescanned from each of
// its escaped quotes, in quadratic time.
const STRING = String.raw`"[^"\\]*(?:\\.[^"\\]*)*"?`;
const LITERALS = new RegExp(String.raw`${STRING}|-?\d[\d.eE+-]*`, "gs");
const TOKENS = new RegExp(String.raw`${STRING}|\[\s*\]|\{\s*\}|[[\]{},:]|[^\s"[\]{},:]+`, "gs");
const TAGGED = new RegExp(`"${TAG}([^"]*)"`, "g");

const isUnsafeInteger = (token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));

// With `verbatim`, every number is tagged, so that even 1.0 does not become 1.
export function parse(text, verbatim = false) {
  const needsTag = (token) => token[0] !== '"' && (verbatim || isUnsafeInteger(token));
  return JSON.parse(text.replace(LITERALS, (token) => (needsTag(token) ? JSON.stringify(TAG + token) : token)));
}

export const stringify = (value, indent) => JSON.stringify(value, null, indent).replace(TAGGED, "$1");

export const isString = (value) => typeof value === "string" && !value.startsWith(TAG);
export const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);

// Format a value for display. Strings have no quotes.
export const display = (value) => (isString(value) ? value : stringify(value));

// Pretty-print JSON text. Return null if it is invalid or the result exceeds `maxLength`:
// indentation multiplies the size by the nesting depth.
export function prettyPrint(text, maxLength) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let result = "";
  let depth = 0;
  const newline = (step) => `\n${"  ".repeat((depth += step))}`;
  for (const [token] of text.matchAll(TOKENS)) {
    if (token === "[" || token === "{") result += token + newline(1);
    else if (token === "]" || token === "}") result += newline(-1) + token;
    else if (token === ",") result += token + newline(0);
    else result += token === ":" ? ": " : token;
    if (result.length > maxLength) return null;
  }
  return result;
}

// Parse the value of a number input, which also accepts 007 and .5, unlike JSON.
export const parseNumber = (text) => (/^-?(0(?!\d)|[1-9])/.test(text) ? parse(text, true) : Number(text));

// Parse JSON that the user typed. Empty input means an empty object.
export function parseInput(text) {
  if (!text.trim()) return {};
  try {
    JSON.parse(text);
    return parse(text, true);
  } catch (error) {
    throw new Error(`Invalid JSON: ${error.message}`);
  }
}
