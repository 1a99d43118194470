// The login form.

import { notice } from "./components/elements.js";
import { form } from "./components/forms.js";
import { logIn } from "./lib/api.js";
import { h } from "./lib/dom.js";
import { signOnSettings, startSignOn } from "./lib/oauth.js";

const container = document.getElementById("login");
const FIELDS = [
  { name: "name", label: "Username", required: true, autocomplete: "username" },
  { name: "password", label: "Password", type: "password", autocomplete: "current-password" },
];

// `reason` explains why the previous session ended, if the user did not end it.
export function showLogin(reason, onSuccess) {
  if (container.firstChild) return;
  const submit = async ({ name, password }) => {
    await logIn(name, password);
    container.replaceChildren();
    onSuccess();
  };
  container.replaceChildren(
    h(
      "div",
      { class: "card", role: "main" },
      h("h1", {}, h("img", { src: "icon.svg", alt: "", width: 32, height: 32 }), "amqbroker"),
      reason && h("div", { role: "alert" }, notice("warning", `You were logged out. Reason: ${reason}`)),
      form(FIELDS, "Log in", submit),
    ),
  );
  container.querySelector("input").focus();
  offerSignOn(container.firstChild);
}

async function offerSignOn(card) {
  const { client_id, is_required } = await signOnSettings();
  if (is_required) card.querySelector("form").remove();
  if (client_id) card.append(form([], "Use single sign-on", startSignOn, { variant: "" }));
}
