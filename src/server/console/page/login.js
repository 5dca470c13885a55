// Logging in and out. While there is no session, the page is hidden but keeps its open forms.

import { call, isTemporary, post } from "./api.js";
import { $ } from "./dom.js";
import { showError } from "./widgets.js";

// The user and its key patterns, as JSON. The views are built for one such description.
let description;
let pending;

// Returns the description of the session, after a login if necessary.
export async function openSession() {
  if (!sessionStorage.token) await logIn();
  const session = await call("session");
  description = JSON.stringify(session);
  document.body.classList.remove("locked");
  return session;
}

// Starts a new session. `reason` explains why the last one has ended.
export function logIn(reason) {
  pending ??= newSession(reason).finally(() => (pending = null));
  return pending;
}

async function newSession(reason) {
  let anonymous;
  try {
    // A node that serves unauthenticated clients needs no form.
    anonymous = !sessionStorage.wantsForm && (await post("login"));
  } catch (error) {
    // A page that is already open tries again with its next poll.
    if (isTemporary(error) && description) throw error;
    if (isTemporary(error)) reason = error;
  }
  sessionStorage.token = (anonymous || (await askForPassword(reason))).token;
  if (!description) return;
  if (description !== JSON.stringify(await post("session"))) {
    location.reload();
    await new Promise(() => {});
  }
  document.body.classList.remove("locked");
}

function askForPassword(reason) {
  const dialog = $("login");
  document.body.classList.add("locked");
  showError($("login-error"), reason);
  dialog.onclose = () => dialog.showModal();
  dialog.showModal();
  return new Promise(resolve => {
    $("login-form").onsubmit = async event => {
      event.preventDefault();
      if (dialog.ariaBusy) return;
      const [user, password] = [$("login-user").value, $("login-password").value];
      dialog.ariaBusy = "true";
      try {
        resolve(await post("login", user || password ? { user: user || "default", password } : {}));
        if (user || password) sessionStorage.wantsForm = "yes";
        else delete sessionStorage.wantsForm;
        $("login-password").value = "";
        dialog.onclose = null;
        dialog.close();
      } catch (error) {
        showError($("login-error"), error);
        $("login-password").select();
      }
      dialog.ariaBusy = null;
    };
  });
}

// Ends the session, and removes all its data from the page.
export async function logOut() {
  await post("logout").catch(() => null);
  delete sessionStorage.token;
  delete sessionStorage.history;
  sessionStorage.wantsForm = "yes";
  location.replace("/");
}
