// Requests to the console's API. The session token stays in this tab's storage, not in a cookie.

import { $ } from "./dom.js";
import { logIn } from "./login.js";

const TIMEOUT_MS = 90000;

// Returns the group of a sharded store for the requests that cover only one.
export const chosenGroup = () => Number($("group").value) || undefined;

// Sends one request. A failure throws an error with the HTTP `status`, or 0 without a response.
export async function post(name, body = {}) {
  let response, text;
  try {
    response = await fetch(`/api/${name}`, {
      method: "POST",
      headers: {
        "Content-Type": "application/json",
        Authorization: `Bearer ${sessionStorage.token}`,
      },
      body: JSON.stringify(body),
      // With "no-referrer", some browsers would send "Origin: null".
      referrerPolicy: "same-origin",
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    text = await response.text();
  } catch {
    throw Object.assign(new Error("the node is not responding"), { status: 0 });
  }
  const isJson = response.headers.get("Content-Type") === "application/json";
  const result = isJson ? JSON.parse(text) : { error: text.trim() };
  if (response.ok) return result;
  throw Object.assign(new Error(result.error), { status: response.status });
}

// Sends a request. If the session has ended, it logs in and repeats the request, which the server
// has not executed.
export async function call(name, body) {
  for (;;) {
    const { token } = sessionStorage;
    try {
      return await post(name, body);
    } catch (error) {
      if (error.status !== 401) throw error;
      if (token === sessionStorage.token) await logIn(token && error.message);
    }
  }
}

// Whether a failed read may succeed later.
export const isTemporary = error => error.status === 0 || error.status >= 500;

const denials = new Map();

// Like `call`, for a request that is repeated every second. It is not sent again once the user has
// been denied it, because the node logs each denial.
export async function read(name, body) {
  if (denials.has(name)) throw denials.get(name);
  try {
    return await call(name, body);
  } catch (error) {
    if (error.status === 403) denials.set(name, error);
    throw error;
  }
}
