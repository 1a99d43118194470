// Makes a message body readable: decompresses it, pretty-prints JSON, and hex-dumps binary data.

import { number } from "./format.js";
import { prettyPrint } from "./json.js";

export const PREVIEW_BYTES = 50000;
const PRETTY_LENGTH_MAX = 10 * PREVIEW_BYTES;
// The browser inflates each input chunk completely, and a chunk can expand a thousandfold.
const CHUNK_BYTES = 256;
const DUMP_BYTES_MAX = 4096;
const DUMP_LINE_BYTES = 16;

const bodyOf = ({ payload, payload_encoding: encoding }) =>
  encoding === "base64"
    ? Uint8Array.from(atob(payload), (char) => char.charCodeAt(0))
    : new TextEncoder().encode(payload);

function compressionOf(body, headers) {
  if (body[0] === 0x1f && body[1] === 0x8b) return "gzip";
  // Celery labels zlib streams as gzip.
  return headers?.compression === "application/x-gzip" ? "deflate" : null;
}

function chunked(body) {
  let offset = 0;
  const pull = (stream) => {
    if (offset >= body.length) stream.close();
    else stream.enqueue(body.subarray(offset, (offset += CHUNK_BYTES)));
  };
  return new ReadableStream({ pull });
}

const concat = async (chunks) => new Uint8Array(await new Blob(chunks).slice(0, PREVIEW_BYTES).arrayBuffer());

async function decompress(body, format) {
  const reader = chunked(body).pipeThrough(new DecompressionStream(format)).getReader();
  const chunks = [];
  let size = 0;
  try {
    while (size <= PREVIEW_BYTES) {
      const { done, value } = await reader.read();
      if (done) return { body: await concat(chunks), isComplete: true };
      chunks.push(value);
      size += value.length;
    }
    await reader.cancel();
  } catch {
    // The input is truncated or corrupt. Show the part that was decompressed.
  }
  return { body: await concat(chunks), isComplete: false };
}

function decodeUtf8(body, isComplete) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(body, { stream: !isComplete });
  } catch {
    return null;
  }
}

function hexDump(body) {
  const lines = [];
  for (let offset = 0; offset < Math.min(body.length, DUMP_BYTES_MAX); offset += DUMP_LINE_BYTES) {
    const line = [...body.subarray(offset, offset + DUMP_LINE_BYTES)];
    const hex = line.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const ascii = line.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${offset.toString(16).padStart(6, "0")}  ${hex.padEnd(DUMP_LINE_BYTES * 3)} ${ascii}`);
  }
  return lines.join("\n");
}

// Return the text to display, and notes on how it differs from the body.
export async function preview(message) {
  let body = bodyOf(message);
  let isComplete = body.length === message.payload_bytes;
  const notes = isComplete ? [] : [`truncated to ${number(body.length)} bytes`];
  const format = compressionOf(body, message.properties?.headers);
  if (format) {
    const result = await decompress(body, format);
    notes.push(`${isComplete && !result.isComplete ? "partly " : ""}decompressed (${format})`);
    ({ body, isComplete } = result);
  }
  const text = decodeUtf8(body, isComplete);
  if (text !== null) return { text: prettyPrint(text, PRETTY_LENGTH_MAX) ?? text, notes };
  notes.push(body.length > DUMP_BYTES_MAX ? `hex dump of the first ${number(DUMP_BYTES_MAX)} bytes` : "hex dump");
  return { text: hexDump(body), notes, isBinary: true };
}
