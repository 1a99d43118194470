// Users and their permissions.

import { confirmAction, dialogButton } from "../components/dialogs.js";
import { badge, badges, button, card, code, link } from "../components/elements.js";
import { NAME_FIELD, vhostField } from "../components/forms.js";
import { actionsColumn, table } from "../components/table.js";
import { checkAbsent, get, request } from "../lib/api.js";
import { capitalize } from "../lib/format.js";
import { path } from "../lib/paths.js";
import { navigate } from "../lib/router.js";
import { vhostNames } from "./vhosts.js";

const PASSWORD_FIELD = {
  name: "password",
  label: "Password",
  type: "password",
  autocomplete: "new-password",
  errors: /password/i,
};
const TAGS_FIELD = {
  name: "tags",
  label: "Tags",
  hint:
    "Separate tags with commas. " +
    "Web UI access requires the administrator, monitoring, policymaker or management tag.",
};
const OPERATIONS = ["configure", "write", "read"];
const FULL_ACCESS = { configure: ".*", write: ".*", read: ".*" };

const tagBadges = ({ tags }) => badges(tags.map((tag) => badge(tag, tag === "administrator" ? "accent" : "")));

const addUserDialog = () => ({
  title: "Add user",
  label: "Add user",
  fields: [
    { ...NAME_FIELD, label: "Username", half: true },
    { ...PASSWORD_FIELD, required: true, half: true },
    TAGS_FIELD,
  ],
  async submit({ name, password, tags }) {
    await checkAbsent(`users/${path(name)}`, `User ${name}`);
    await request("PUT", `users/${path(name)}`, { password, tags });
    navigate("users", name);
    return `User ${name} added.`;
  },
});

const USER_COLUMNS = [
  { title: "Username", className: "name", cell: ({ name }) => link(["users", name], name) },
  { title: "Tags", cell: tagBadges },
];

export const users = async () => ({
  title: "Users",
  actions: dialogButton("Add user", addUserDialog, { icon: "add", variant: "primary" }),
  body: card("", table("Users", USER_COLUMNS, await get("users"))),
});

const editUserDialog = (resource, { tags }) => ({
  title: "Edit user",
  label: "Save",
  fields: [
    { ...PASSWORD_FIELD, label: "New password", hint: "Leave empty to keep the current password." },
    { ...TAGS_FIELD, value: tags.join(", ") },
  ],
  async submit({ password, tags: text }) {
    // Send unchanged tags as the original list, because a tag may contain a comma.
    await request("PUT", resource, { tags: text === tags.join(", ") ? tags : text, ...(password && { password }) });
    return "User saved.";
  },
});

const permissionsDialog = (name, vhosts, current) => ({
  title: "Set permissions",
  text: "Each regular expression selects queues and exchanges by name. An empty one grants no access.",
  label: "Save",
  fields: [
    vhostField(vhosts, current.vhost),
    ...OPERATIONS.map((operation) => ({
      name: operation,
      label: `${capitalize(operation)} regex`,
      value: current[operation],
      class: "mono",
      errors: new RegExp(operation),
    })),
  ],
  submit: ({ vhost, ...patterns }) =>
    request("PUT", `permissions/${path(vhost, name)}`, patterns).then(() => "Permissions saved."),
});

const confirmRevoke = ({ vhost, user: name }) =>
  confirmAction({
    title: "Revoke permissions",
    text: `Revoke the permissions of user "${name}" in virtual host "${vhost}"?`,
    label: "Revoke",
    submit: () => request("DELETE", `permissions/${path(vhost, name)}`).then(() => "Permissions revoked."),
  });

function permissionsCard(name, permissions, vhosts) {
  const columns = [
    { title: "Virtual host", className: "name", cell: (row) => row.vhost },
    ...OPERATIONS.map((operation) => ({
      title: `${capitalize(operation)} regex`,
      cell: (row) => code(row[operation]),
    })),
    actionsColumn((row) => [
      dialogButton("Edit", () => permissionsDialog(name, [row.vhost], row), { variant: "small" }),
      button("Revoke", () => confirmRevoke(row), { variant: "small danger" }),
    ]),
  ];
  // Offer only the other virtual hosts, so that the defaults cannot widen existing permissions.
  const others = vhosts.filter((vhost) => !permissions.some((row) => row.vhost === vhost));
  return card(
    "Permissions",
    table("Permissions", columns, permissions, { empty: "This user cannot access any virtual host." }),
    others.length > 0 &&
      dialogButton("Add permissions", () => permissionsDialog(name, others, FULL_ACCESS), { icon: "add" }),
  );
}

const confirmDelete = (name, resource) =>
  confirmAction({
    title: "Delete user",
    text: `Delete the user "${name}" and their permissions? This cannot be undone.`,
    label: "Delete",
    async submit() {
      await request("DELETE", resource);
      navigate("users");
      return "User deleted.";
    },
  });

export async function user([name]) {
  const resource = `users/${path(name)}`;
  const [data, permissions, vhosts] = await Promise.all([get(resource), get(`${resource}/permissions`), vhostNames()]);
  return {
    title: name,
    badges: tagBadges(data),
    actions: [
      dialogButton("Edit user", () => editUserDialog(resource, data), { icon: "edit" }),
      button("Delete", () => confirmDelete(name, resource), { icon: "trash", variant: "danger" }),
    ],
    body: permissionsCard(name, permissions, vhosts),
  };
}
