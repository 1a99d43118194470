// The content of a message as people can read it: JSON is indented, gzip unpacked, and octets that
// are no text become a dump.

import { indented } from "./exact.js";

const SHOWN_BYTES_MAX = 50000;
const INDENTED_MAX = 10 * SHOWN_BYTES_MAX;
// A browser unpacks all that it is given at once, and gzip can grow a thousandfold.
const PACKED_AT_ONCE = 256;
const DUMPED_BYTES_MAX = 4096;
const A_LINE = 16;

const octetsOf = ({ payload, payload_encoding: encoding }) =>
  encoding === "base64"
    ? Uint8Array.from(atob(payload), (each) => each.charCodeAt(0))
    : new TextEncoder().encode(payload);

const isPacked = (octets) => octets[0] === 0x1f && octets[1] === 0x8b;

function inPieces(octets) {
  let start = 0;
  const pull = (stream) => {
    if (start >= octets.length) stream.close();
    else stream.enqueue(octets.subarray(start, (start += PACKED_AT_ONCE)));
  };
  return new ReadableStream({ pull });
}

// Unpack as much as there is: the end may be missing.
async function unpacked(octets) {
  const reader = inPieces(octets).pipeThrough(new DecompressionStream("gzip")).getReader();
  const pieces = [];
  let size = 0;
  try {
    while (size <= SHOWN_BYTES_MAX) {
      const { done, value } = await reader.read();
      if (done) return { octets: await joined(pieces), isWhole: true };
      pieces.push(value);
      size += value.length;
    }
    await reader.cancel();
  } catch {
    // It was cut, or is damaged.
  }
  return { octets: await joined(pieces), isWhole: false };
}

const joined = async (pieces) =>
  new Uint8Array(await new Blob(pieces).slice(0, SHOWN_BYTES_MAX).arrayBuffer());

function textOf(octets, isWhole) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(octets, { stream: !isWhole });
  } catch {
    return null;
  }
}

function dump(octets) {
  const lines = [];
  for (let start = 0; start < Math.min(octets.length, DUMPED_BYTES_MAX); start += A_LINE) {
    const part = [...octets.subarray(start, start + A_LINE)];
    const codes = part.map((octet) => octet.toString(16).padStart(2, "0")).join(" ");
    const letters = part
      .map((octet) => (octet >= 32 && octet < 127 ? String.fromCharCode(octet) : "."))
      .join("");
    lines.push(`${start.toString(16).padStart(6, "0")}  ${codes.padEnd(A_LINE * 3)} ${letters}`);
  }
  return lines.join("\n");
}

// The text to show, and what was done to it.
export async function readable(message) {
  let octets = octetsOf(message);
  let isWhole = octets.length === message.payload_bytes;
  const notes = isWhole ? [] : [`only the first ${octets.length.toLocaleString("en")} bytes are shown`];
  if (isPacked(octets)) {
    notes.push("unpacked from gzip");
    const found = await unpacked(octets);
    if (isWhole && !found.isWhole) notes.push("not to its end");
    ({ octets, isWhole } = found);
  }
  const text = textOf(octets, isWhole);
  if (text !== null) return { text: indented(text, INDENTED_MAX) ?? text, notes };
  notes.push("no text: octets in hexadecimal");
  if (octets.length > DUMPED_BYTES_MAX)
    notes.push(`the first ${DUMPED_BYTES_MAX.toLocaleString("en")} of them`);
  return { text: dump(octets), notes };
}
