/** The errors of a job: the newest in full, with the line that names it on top; earlier ones folded, equal texts once. Of a job that has recovered, all are folded. */

import { h } from "./dom.js";
import { brief, clock, described, happened, many } from "./format.js";
import { hasRecovered } from "./job-parts.js";
import { copyButton } from "./widgets.js";

/** label: for screen readers. */
export function errors(job, label = "Errors") {
  const [newest, ...older] = grouped(job.errors);
  const isOver = hasRecovered(job) || Boolean(job.tries?.step);
  return h(
    "section",
    { class: "card errors", "aria-label": label },
    h(
      "div",
      { class: "card-head" },
      h("h2", {}, isOver ? "Earlier errors" : "Errors"),
      h("span", { class: "hint" }, many(job.errors.length, "failed attempt")),
      newest.text && copyButton("Copy", () => newest.text, { "aria-label": "Copy the newest error" }),
    ),
    !isOver && h("div", { class: "error" }, h("p", { class: "error-line" }, lineOf(newest)), details(newest)),
    (isOver ? [newest, ...older] : older).map((group) => h("details", { class: "error", "data-key": group.attempts.at(-1).attempt }, h("summary", {}, h("b", {}, named(group)), " ", lineOf(group)), details(group))),
  );
}

/** Failed attempts by their text, newest first: [{text, attempts}]. */
function grouped(failures) {
  const groups = [];
  for (const failure of failures.toReversed()) {
    const text = described(failure.error) ?? "";
    const same = groups.find((group) => isSame(group.text, text));
    if (same) same.attempts.push(failure);
    else groups.push({ text, attempts: [failure] });
  }
  return groups;
}

/** Nodes keep only the end of long earlier texts, after "…", and only the main line of a repeated text. */
const isSame = (text, earlier) => text === earlier || earlier === brief(text) || (earlier.startsWith("…") && text.endsWith(earlier.slice(1)));

const lineOf = ({ text, attempts }) => (text ? brief(text) : happened(attempts[0].event));

const named = ({ attempts }) => (attempts.length === 1 ? `Attempt ${attempts[0].attempt}` : `Attempts ${attempts.map((one) => one.attempt).toReversed().join(", ")}`);

function details(group) {
  const { text, attempts } = group;
  const [last] = attempts;
  const line = brief(text);
  // Stack traces of most languages end with the exception; the box starts where it is.
  const isAtEnd = text.trimEnd().endsWith(line);
  return [
    h(
      "p",
      { class: "hint" },
      named(group),
      attempts.length > 1 && " with the same error",
      ` · ${happened(last.event)}`,
      last.consumer && ` · ${last.consumer}`,
      " · ",
      h("time", { datetime: last.at }, clock(last.at)),
    ),
    text.trim() !== line && h("pre", { class: `code bad ${isAtEnd ? "from-end" : ""}`, tabindex: "0", "aria-label": `Error of attempt ${last.attempt}` }, text),
  ];
}
