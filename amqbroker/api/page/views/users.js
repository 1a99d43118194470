// Users, and what one of them may do.

import { changed, go, link } from "../parts/address.js";
import { ask, get } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { form } from "../parts/forms.js";
import { path } from "../parts/names.js";
import { action, attempt, say } from "../parts/notices.js";
import { table } from "../parts/table.js";

const TAGS = "Tags, such as administrator, monitoring, policymaker or management";
const PERMISSIONS = ["configure", "write", "read"];
const ALL_PERMITTED = { vhost: "/", configure: ".*", write: ".*", read: ".*" };

async function create({ name, password, tags }) {
  await ask("PUT", `users/${path(name)}`, { password, tags });
  say(`The user ${name} is there, and needs permissions.`);
  go("users", name);
}

const NEW_USER = [
  { name: "name", label: "Name", required: true },
  {
    name: "password",
    label: "Password",
    kind: "password",
    required: true,
    autocomplete: "new-password",
    about: /password/i,
  },
  { name: "tags", label: TAGS },
];

export async function users() {
  const columns = [
    { title: "Name", show: (one) => h("a", { href: link(["users", one.name]) }, one.name) },
    { title: "Tags", show: (one) => one.tags.join(", ") },
  ];
  return {
    title: "Users",
    body: [
      table(columns, await get("users"), { keyOf: (one) => one.name }),
      h("h2", {}, "Add a user"),
      form(NEW_USER, "Add", create),
    ],
  };
}

export async function user([name]) {
  const source = `users/${path(name)}`;
  const [{ tags }, permissions] = await Promise.all([get(source), get(`${source}/permissions`)]);
  return {
    title: name,
    body: [
      h("h2", {}, "Permissions"),
      permissionTable(permissions),
      permissionForm(name, permissions),
      h("h2", {}, "Password and tags"),
      changeForm(source, tags),
      h(
        "div",
        { class: "row" },
        action("Delete the user", () => confirm(`Delete the user ${name}?`) && remove(source), "bad"),
      ),
    ],
  };
}

const remove = (source) =>
  attempt("The user is deleted.", async () => {
    await ask("DELETE", source);
    go("users");
  });

function permissionTable(permissions) {
  const take = ({ vhost, user: name }) =>
    attempt("The permission is removed.", () => ask("DELETE", `permissions/${path(vhost, name)}`));
  return table(
    [
      { title: "Virtual host", show: (one) => one.vhost },
      ...PERMISSIONS.map((each) => ({ title: each, show: (one) => one[each] })),
      { title: "", show: (one) => action("Remove", () => take(one)) },
    ],
    permissions,
    { empty: "The user may enter no virtual host.", keyOf: (one) => one.vhost },
  );
}

// It begins with a permission that the user has, so that saving it grants nothing more.
function permissionForm(name, permissions) {
  const known = permissions.find((one) => one.vhost === "/") ?? permissions[0] ?? ALL_PERMITTED;
  const allow = async ({ vhost, ...permission }) => {
    await ask("PUT", `permissions/${path(vhost, name)}`, permission);
    say("The permission is set.");
    changed();
  };
  const fields = [
    { name: "vhost", label: "Virtual host", value: known.vhost, required: true, about: /virtual host/ },
    ...PERMISSIONS.map((each) => ({
      name: each,
      label: `May ${each} names with`,
      value: known[each],
      about: new RegExp(each),
    })),
  ];
  return form(fields, "Set", allow);
}

function changeForm(source, tags) {
  const change = async (values, made) => {
    await ask("PUT", source, {
      // A tag may have a comma in it.
      tags: values.tags === tags.join(", ") ? tags : values.tags,
      ...(values.password && { password: values.password }),
    });
    say("The user is changed.");
    made.elements.password.value = "";
    changed();
  };
  const fields = [
    {
      name: "password",
      label: "New password, or empty",
      kind: "password",
      autocomplete: "new-password",
      about: /password/i,
    },
    { name: "tags", label: TAGS, value: tags.join(", ") },
  ];
  return form(fields, "Change", change);
}
