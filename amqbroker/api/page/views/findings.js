// The findings of the overview, and of a queue or exchange. The API words and ranks them.

import { card, code, link, muted } from "../components/elements.js";
import { icon } from "../components/icons.js";
import { get } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { capitalize, number, plural } from "../lib/format.js";
import { selectedVhost } from "../lib/router.js";

const TABS = {
  idle: { tab: "consumers" },
  unacknowledged: { tab: "consumers" },
  blocked: { tab: "messages", state: "blocked" },
  held_dead_letters: { tab: "messages", state: "dead_lettering" },
  too_few_replicas: { tab: "replicas" },
  eroded: { tab: "replicas" },
  unreplicated: { tab: "replicas" },
  awaiting_repair: { tab: "replicas" },
};
// The other kinds outlast their connection.
const OPEN_CONNECTION_KINDS = ["idle", "unacknowledged", "uneven", "channel_leak"];

// Return pairs of a phrase in the finding's text and the link that replaces it.
function linksOf({ kind, object, vhost, name, reason, connection, link: linkKind }) {
  const shown = name || "amq.default";
  const hasFilter = reason && (kind === "poison" || kind === "unacknowledged");
  return [
    object && [`'${shown}'`, link([`${object}s`, vhost, shown], shown, TABS[kind])],
    linkKind && [`'${name}'`, link(["links"], name)],
    kind === "queues_down" && ["unavailable", link(["queues"], "unavailable", { state: "down" })],
    hasFilter && [reason, link(["search"], reason, { q: reason, vhost, queue: name })],
    connection && OPEN_CONNECTION_KINDS.includes(kind) && [connection, link(["connections", connection], connection)],
  ].filter(Boolean);
}

function withLinks(text, [first, ...others]) {
  if (!first) return text;
  const [phrase, element] = first;
  const at = text.indexOf(phrase);
  return at < 0 ? withLinks(text, others) : [text.slice(0, at), element, withLinks(text.slice(at + phrase.length), others)];
}

const sentence = (text) => (text && !/[.?]$/.test(text) ? `${text}.` : text);

const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? code(part) : part));

function item(finding) {
  const { kind, vhost, name, reason, user, severity, loss, summary, advice, detail } = finding;
  return h(
    "li",
    { key: `${kind} ${vhost} ${name} ${reason} ${user}` },
    h("span", { class: `badge ${loss ? "critical" : severity}` }, icon(severity === "note" ? "info" : severity), loss ? "Loss" : capitalize(severity)),
    h(
      "p",
      {},
      withLinks(sentence(summary), linksOf(finding)),
      " ",
      muted(withLinks(sentence(detail), linksOf({ ...finding, object: "" }))),
      h("span", { class: "advice" }, withCode(sentence(advice) ?? "")),
    ),
  );
}

const isNote = ({ severity }) => severity === "note";

const unlisted = (kind, count) =>
  count > 0 && h("li", { key: kind }, h("span", {}), `Not listed: ${number(count)} more of the kind ${kind}.`);

const EXPANDED_MAX = 6;

const uncheckedItem = (parts) =>
  h(
    "li",
    { key: "unchecked" },
    h("span", { class: "badge warning" }, icon("warning"), "Partial"),
    h("p", {}, "There may be problems that are not listed. ", muted(`Not checked: ${parts.join("; ")}.`)),
  );

export const fetchFindings = (parameters, options) =>
  get(`attention?${new URLSearchParams({ vhost: selectedVhost(), ...parameters })}`, options);

// Return the findings of one queue or exchange, in the format of the API.
export async function findingsOf(type, vhost, name) {
  const { findings } = await fetchFindings({ vhost, name, notes: true }, { record: null });
  return { findings: findings.filter(({ object }) => object === type), counts: {} };
}

const findingList = (...items) => h("ul", { class: "findings" }, items);

// The page of a queue shows its state, backlog and replicas anyway, so it has no card for those alone.
const EVIDENT_KINDS = ["unconsumed", "throttled", "dying", "unreplicated"];

export const objectFindingsCard = ({ findings }) =>
  findings.some((each) => isNote(each) || !(EVIDENT_KINDS.includes(each.kind) || each.paused)) &&
  card(findings.every(isNote) ? "Notes" : "Needs attention", findingList(findings.map(item)));

const collapsed = (key, label, findings, rest) =>
  findings.length > 0 &&
  h("details", { key, class: "more-findings" }, h("summary", {}, label), findingList(findings.map(item), rest));

export function findingsCard({ findings: all, counts: { note: noteCount, ...counts }, unchecked }) {
  const [notes, findings] = [all.filter(isNote), all.filter((each) => !isNote(each))];
  const gaps = unchecked.length > 0 && uncheckedItem(unchecked);
  const shown = Math.max(EXPANDED_MAX, findings.filter(({ severity }) => severity === "critical").length);
  const more = findings.slice(shown);
  const rest = Object.entries(counts).map(([kind, total]) =>
    unlisted(kind, total - findings.filter((each) => each.kind === kind).length),
  );
  return card("Needs attention", [
    findings.length || gaps
      ? findingList(gaps, findings.slice(0, shown).map(item), !more.length && rest)
      : h("p", { class: "all-clear", key: "ok" }, icon("ok"), "No problems found."),
    collapsed("more", `Show ${number(more.length)} more`, more, rest),
    collapsed("notes", `Show ${plural(notes.length, "note")}`, notes, unlisted("note", noteCount - notes.length)),
  ]);
}
