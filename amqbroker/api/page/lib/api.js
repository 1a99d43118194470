// The HTTP API client, and the session of the logged-in user.

import { parse, stringify } from "./json.js";
import { withoutDotSegments } from "./paths.js";

const STORAGE_KEY = "amqbroker.login";
const TIMEOUT_MS = 30000;
const UNKNOWN_OUTCOME = "The broker did not answer, so the outcome is unknown. Check it before you try again.";
// A proxy answers with these if it has lost the broker's response.
const GATEWAY_ERRORS = [502, 504];

// `credentials` is the Authorization header. It is kept until the tab is closed or the user logs out.
export const session = { credentials: sessionStorage.getItem(STORAGE_KEY) ?? "", user: null };

export class ApiError extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

export class NetworkError extends Error {}

// The nodes and the number of virtual hosts that the responses for the current view leave out.
let omissions = null;
export const noOmissions = () => ({ nodes: new Set(), vhosts: 0 });
export const recordOmissions = () => (omissions = noOmissions());

function addOmissions(record, headers) {
  for (const name of headers.get("X-Missing-Nodes")?.split(",") ?? []) record.nodes.add(decodeURIComponent(name));
  record.vhosts ||= Number(headers.get("X-Hidden-Vhosts"));
}

async function fetchText(method, path, { body, headers, timeout = method === "GET", record = omissions, isQuery }) {
  const isChange = method !== "GET" && !isQuery;
  try {
    const response = await fetch(`api/${withoutDotSegments(path)}`, {
      method,
      body,
      signal: timeout ? AbortSignal.timeout(TIMEOUT_MS) : null,
      headers: { Authorization: session.credentials, "X-Requested-With": "page", ...headers },
    });
    if (record) addOmissions(record, response.headers);
    if (!isChange || !GATEWAY_ERRORS.includes(response.status)) return [response, await response.text()];
  } catch {
    if (!isChange) throw new NetworkError("Cannot reach the broker.");
  }
  throw new NetworkError(UNKNOWN_OUTCOME);
}

function errorMessage(text, response) {
  try {
    return parse(text).reason;
  } catch {
    // Not from the broker: a proxy's error page, for example.
    return `${response.status} ${response.statusText}`;
  }
}

// The broker does not say why it refuses credentials, but those of a session were valid before.
function logoutReason({ message }) {
  if (message !== "Login failed" || !sessionStorage.getItem(STORAGE_KEY)) return message;
  return session.credentials.startsWith("Bearer ")
    ? "Your single sign-on token has expired or is no longer accepted."
    : "Your password has changed, or your account no longer exists.";
}

// Return the response body as a string, or throw ApiError or NetworkError. By default only GET
// requests time out, because a change such as an import can take arbitrarily long.
async function requestText(method, path, options = {}) {
  const [response, text] = await fetchText(method, path, options);
  if (response.ok) return text;
  // 401 means either a missing permission or invalid credentials. `whoami` distinguishes them.
  if (response.status === 401 && path !== "whoami") await get("whoami");
  const error = new ApiError(response.status, errorMessage(text, response));
  if (response.status === 401 && path === "whoami") {
    error.message = logoutReason(error);
    logOut();
    dispatchEvent(new CustomEvent("loggedout", { detail: error.message }));
  }
  throw error;
}

// A string, such as the text of a file, is sent as it is.
export async function request(method, path, json, options = {}) {
  const body = json === undefined || typeof json === "string" ? json : stringify(json);
  const text = await requestText(method, path, { body, ...options });
  return text ? parse(text) : null;
}

export const get = (path, options) => request("GET", path, undefined, options);

// A POST request that changes nothing.
export const ask = (path, json) => request("POST", path, json, { isQuery: true });

// For a document that will be sent back: every number keeps its exact spelling.
export const getVerbatim = async (path) => parse(await requestText("GET", path), true);

// A PUT replaces an existing object, so forms that add one call this first.
export async function checkAbsent(path, description) {
  try {
    await get(`${path}?columns=name`);
  } catch (error) {
    if (error.status === 404) return;
    throw error;
  }
  throw new Error(`${description} already exists.`);
}

// It also overwrites the changes of others, so forms that edit an object call this just before.
// `loaded` is the result of getVerbatim() from which the form was filled.
export async function checkUnchanged(path, loaded, description) {
  const current = await getVerbatim(path).catch((error) => {
    throw error.status === 404 ? new Error(`Not saved: ${description} was deleted after you opened this form.`) : error;
  });
  if (stringify(current) !== stringify(loaded)) {
    throw new Error(`Not saved: ${description} was changed after you opened this form. Open it again to see that change.`);
  }
}

export function logIn(name, password) {
  const bytes = new TextEncoder().encode(`${name}:${password}`);
  return startSession(`Basic ${btoa(String.fromCharCode(...bytes))}`);
}

export const logInWithToken = (token) => startSession(`Bearer ${token}`);

async function startSession(credentials) {
  session.credentials = credentials;
  session.user = await get("whoami");
  sessionStorage.setItem(STORAGE_KEY, session.credentials);
}

export function logOut() {
  session.credentials = "";
  session.user = null;
  sessionStorage.removeItem(STORAGE_KEY);
}

export const isAdmin = () => Boolean(session.user?.tags.includes("administrator"));
export const hasRole = (tag) => isAdmin() || Boolean(session.user?.tags.includes(tag));
