// The HTTP API, asked as the user who has logged in.

import { parse, write } from "./exact.js";

const KEY = "amqbroker.login";
const SILENCE_MS = 30000;

// The login lives as long as the tab, and goes with "Log out".
export const session = { login: sessionStorage.getItem(KEY) ?? "", user: null };

export class Refusal extends Error {
  constructor(status, text) {
    super(text);
    this.status = status;
  }
}

export class Silence extends Error {}

async function fetched(method, path, body, headers, isPatient) {
  try {
    const answer = await fetch(`api/${path}`, {
      method,
      body,
      signal: isPatient ? null : AbortSignal.timeout(SILENCE_MS),
      headers: { Authorization: `Basic ${session.login}`, "X-Requested-With": "page", ...headers },
    });
    return [answer, await answer.text()];
  } catch {
    throw new Silence("The broker does not answer.");
  }
}

function reasonIn(text, answer) {
  try {
    return parse(text).reason;
  } catch {
    // Such as an error page of a proxy.
    return `${answer.status} ${answer.statusText}`;
  }
}

// The answer as text; the body is text, too. Throws Refusal, or Silence if there is no answer.
// Changes take as long as they take.
export async function send(method, path, body, headers = {}, isPatient = method !== "GET") {
  const [answer, text] = await fetched(method, path, body, headers, isPatient);
  if (answer.ok) return text;
  // Is it this request, or the login?
  if (answer.status === 401 && path !== "whoami") await get("whoami");
  const refusal = new Refusal(answer.status, reasonIn(text, answer));
  if (answer.status === 401 && path === "whoami") {
    forget();
    dispatchEvent(new CustomEvent("locked", { detail: refusal.message }));
  }
  throw refusal;
}

export async function ask(method, path, body, headers) {
  const text = await send(method, path, body === undefined ? undefined : write(body), headers);
  return text ? parse(text) : null;
}

export const get = (path) => ask("GET", path);

// For an answer that may be very long.
export const getPatiently = async (path) => parse(await send("GET", path, undefined, {}, true));

// For a document that a form sends back: its numbers stay as they are written.
export const getExactly = async (path) => parse(await send("GET", path), true);

export async function logIn(name, password) {
  const octets = new TextEncoder().encode(`${name}:${password}`);
  session.login = btoa(String.fromCharCode(...octets));
  session.user = await get("whoami");
  sessionStorage.setItem(KEY, session.login);
}

export function forget() {
  session.login = "";
  session.user = null;
  sessionStorage.removeItem(KEY);
}

export const has = (...tags) => ["administrator", ...tags].some((tag) => session.user?.tags.includes(tag));
