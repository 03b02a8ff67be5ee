// The form for signing in, and the state of the user's credentials.

import { request, setAuthorization } from "./api.js";
import { h } from "./dom.js";
import { sentence } from "./format.js";
import { clear } from "./history.js";
import { base64 } from "./keys.js";

/** `name` is empty for a token. */
export const login = { isOpen: false, isBusy: false, isSignedIn: false, name: "", message: "" };

/**
 * Forgets the credentials and all data, and shows the form.
 * @param {string} message
 */
export function signOut(message) {
  setAuthorization("");
  clear();
  Object.assign(login, { isOpen: true, isSignedIn: false, name: "", message });
}

/**
 * Checks the credentials of the form, and uses them if the node accepts them.
 * @param {Record<string, string>} fields
 */
export async function signIn({ user = "", secret = "" }) {
  const token = secret.trim();
  if (!user && !/^[!-~]+$/.test(token)) {
    login.message = "This is not a token. To sign in with a password, enter the user's name too.";
    return;
  }
  const header = user ? `Basic ${base64(new TextEncoder().encode(`${user}:${secret}`))}` : `Bearer ${token}`;
  Object.assign(login, { isBusy: true, message: "" });
  // Every user may list the keyspaces.
  const { error } = await request("api/keyspaces", header);
  login.isBusy = false;
  if (error) {
    const hint = user && error.status === 401 ? " For a token, leave User empty." : "";
    login.message = sentence(error.message) + hint;
    return;
  }
  setAuthorization(header);
  Object.assign(login, { isOpen: false, isSignedIn: true, name: user });
}

export function loginForm() {
  const user = h("input", { name: "user", autocomplete: "username", autocapitalize: "off" });
  const secret = h("input", { name: "secret", type: "password", autocomplete: "current-password", required: true });
  return h(
    "form.card.login",
    { id: "login" },
    h("h1", {}, "Sign in"),
    h(
      "p",
      {},
      "Enter a user and a password, or only a token. The page keeps them in memory until you reload or close it.",
    ),
    h("label", {}, h("span", {}, "User"), user),
    h("label", {}, h("span", {}, "Password or token"), secret),
    login.message && h("p.failure", { role: "alert" }, sentence(login.message)),
    h("button", {}, login.isBusy ? "Signing in…" : "Sign in"),
    h("p.note", {}, "An operator creates users with ", h("code", {}, "latitude admin user create"), "."),
  );
}
