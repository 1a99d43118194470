// Runs a search as a series of short requests, so that it shows its progress and can be stopped.

import { request } from "../lib/api.js";
import { path } from "../lib/paths.js";
import { PREVIEW_BYTES } from "../lib/payload.js";
import { decodeMessage } from "./message.js";

export const PAGE_SIZE = 50;
const REQUEST_MS = 400;

// Polling reuses the current run, so that results do not change while the user reads them.
// Navigation and every explicit refresh discard it, which also ends its requests.
let current = null;
for (const event of ["hashchange", "refresh"]) addEventListener(event, () => (current = null));

const redraw = () => dispatchEvent(new Event("redraw"));

async function step(run) {
  const { vhost, by, ...fields } = run.parameters;
  const wanted = by ? { by } : { count: PAGE_SIZE - run.messages.length, truncate: PREVIEW_BYTES };
  const body = { ...fields, ...wanted, cursor: run.cursor, time_limit_ms: REQUEST_MS };
  try {
    const page = await request("POST", `search/${path(vhost)}${by ? "/count" : ""}`, body);
    run.messages.push(...(await Promise.all((page.messages ?? []).map(decodeMessage))));
    for (const { value, messages } of page.groups ?? []) run.groups.set(value, (run.groups.get(value) ?? 0) + messages);
    for (const problem of page.problems) run.problems.add(problem);
    run.other += page.other ?? 0;
    run.examined += page.examined;
    Object.assign(run, { cursor: page.cursor, total: page.total, unreadable: page.unreadable });
    run.isRunning &&= page.cursor !== null && run.messages.length < PAGE_SIZE;
  } catch (error) {
    Object.assign(run, { error, isRunning: false });
  }
}

async function continueRun(run) {
  while (run.isRunning && run === current) {
    await step(run);
    if (run === current) redraw();
  }
}

// Return the run for these parameters, once it has its first response.
export async function searchRun(parameters) {
  const id = JSON.stringify(parameters);
  if (current?.id !== id) {
    const results = { messages: [], groups: new Map(), problems: new Set(), other: 0, examined: 0 };
    const run = { id, key: Symbol(), parameters, cursor: parameters.cursor, isRunning: true, ...results };
    current = run;
    run.started = step(run).then(() => void continueRun(run));
  }
  const run = current;
  await run.started;
  return run;
}

export function stopRun(run) {
  run.isRunning = false;
  redraw();
}
