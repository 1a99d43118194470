// Single sign-on: the OAuth 2 authorization code flow with PKCE (RFC 6749 and RFC 7636).

const STORAGE_KEY = "amqbroker.sign-on";

const redirectUri = () => location.origin + location.pathname;

const base64url = (bytes) =>
  btoa(String.fromCharCode(...new Uint8Array(bytes)))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

const randomText = () => base64url(crypto.getRandomValues(new Uint8Array(32)));

async function fetchSettings() {
  try {
    return await (await fetch("single-sign-on.json")).json();
  } catch {
    throw new Error("Cannot reach the broker.");
  }
}

// Resolves to an object without `client_id` if single sign-on is not available.
export const signOnSettings = () => fetchSettings().catch(() => ({}));

// Send the browser to the identity provider, which later redirects it back to this page.
export async function startSignOn() {
  const { client_id, scope, audience, authorization_endpoint, token_endpoint } = await fetchSettings();
  if (!authorization_endpoint) throw new Error("The broker cannot reach the identity provider. See the broker's log.");
  if (!isSecureContext) throw new Error("Single sign-on requires HTTPS, unless the broker is on localhost.");
  const attempt = { state: randomText(), verifier: randomText(), route: location.hash, client_id, token_endpoint };
  const challenge = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(attempt.verifier));
  const url = new URL(authorization_endpoint);
  const parameters = {
    response_type: "code",
    client_id,
    scope,
    audience,
    redirect_uri: redirectUri(),
    state: attempt.state,
    code_challenge: base64url(challenge),
    code_challenge_method: "S256",
  };
  for (const [name, value] of Object.entries(parameters)) url.searchParams.set(name, value);
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(attempt));
  location.assign(url);
}

// Return the access token if the provider has just redirected the browser here, and otherwise null.
export async function finishSignOn() {
  const reply = new URLSearchParams(location.search);
  if (!reply.has("state")) return null;
  const attempt = JSON.parse(sessionStorage.getItem(STORAGE_KEY));
  sessionStorage.removeItem(STORAGE_KEY);
  // Remove the code from the address bar and from the history.
  history.replaceState(null, "", redirectUri() + (attempt?.route ?? ""));
  // Without this check, a crafted link could log the user in as somebody else.
  if (attempt?.state !== reply.get("state")) throw new Error("This login was not started in this tab.");
  if (!reply.has("code")) throw providerError(Object.fromEntries(reply));
  const result = await redeem(reply.get("code"), attempt);
  if (!result.access_token) throw providerError(result);
  return result.access_token;
}

async function redeem(code, { client_id, token_endpoint, verifier }) {
  const fields = { grant_type: "authorization_code", code, client_id, redirect_uri: redirectUri(), code_verifier: verifier };
  try {
    return await (await fetch(token_endpoint, { method: "POST", body: new URLSearchParams(fields) })).json();
  } catch {
    throw new Error(`Cannot reach the identity provider. It must allow requests from ${location.origin} (CORS).`);
  }
}

const providerError = ({ error, error_description }) =>
  new Error(`The identity provider refused the login: ${error_description ?? error}`);
