/** Numbers and times as people read them. */

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const SPANS = [["d", 86_400], ["h", 3_600], ["min", 60], ["s", 1]];

/** 1234567 → "1,234,567". */
export const count = (number) => WHOLE.format(number);

/** 1234567 → "1.2M"; small ones as they are. */
export const short = (number) => (number < 10_000 ? WHOLE.format(Math.round(number)) : SHORT.format(number));

/** 1 → "1 job", 5 → "5 jobs". */
export const many = (number, one, several = `${one}s`) => `${count(number)} ${number === 1 ? one : several}`;

/** Ids of jobs → "job 4", "jobs 4, 5", and how many more there are. */
export const jobsNamed = (ids) => `${ids.length === 1 ? "job" : "jobs"} ${ids.slice(0, 5).join(", ")}${ids.length > 5 ? ` and ${count(ids.length - 5)} more` : ""}`;

/** The type of jobs without one. */
export const UNTYPED = "NOT_TIME_CRITICAL";

/** "type receipt"; the type of jobs without one is explained. */
export const typed = (type) => `type ${type}${type === UNTYPED ? " (the default type)" : ""}`;

/** An encoded value, also in quotes or cut short; or an encoded error, whose start a node may have cut off. */
const ENCODED = /^(?:"?|…[^]*?\n)\$cqueue:([a-z0-9-]+):([^\n]+?)(?::\$cqueue:[^\n]+)?:[A-Za-z0-9+/=]*(?:"|…|\n[^]*)?$/;

/** An encoded value or text → "(encrypted, key acme-1)". Any other stays as it is. See docs/production/encryption.md. */
export const described = (text) => text?.replace(ENCODED, "($1, key $2)");

/** As in the lines that nodes take from errors. */
const LINE_CHARS_MAX = 500;
const TRACEBACK = "Traceback (most recent call last)";
const EXCEPTION = /^(?:Uncaught |Exception in thread "[^"]*" |\S* ?Fatal error: )?(?:[\w$.:\\]*(?:Error|Exception|Failure)\b|panic: |fatal error: )/;
const FAILURE = /\b(?:error|exception|fatal|panic|fail(?:ed|ure)?|cannot|unable)\b/i;

/** The line of an error that names it: of a stack trace the exception, else the last line that reports a failure. */
export function brief(text) {
  const error = described(text);
  const at = error.lastIndexOf(TRACEBACK);
  const lines = error.slice(Math.max(0, at)).split("\n").map((line) => line.replace(/^(?: *[|│])+ ?/, "")).filter((line) => line.trim());
  const flush = lines.filter((line) => !/^[\s+…|]/.test(line));
  const found = at < 0 ? (flush.findLast((line) => EXCEPTION.test(line)) ?? flush.findLast((line) => FAILURE.test(line)) ?? flush.at(-1)) : flush[1];
  const chars = [...(found ?? lines.at(-1) ?? error).trim().slice(0, 2 * LINE_CHARS_MAX + 2)];
  return chars.length > LINE_CHARS_MAX ? `${chars.slice(0, LINE_CHARS_MAX - 1).join("")}…` : chars.join("");
}

/** 0.034 → "3.4 %". */
export const percent = (share) => `${share > 0 && share < 0.001 ? "< 0.1" : Number((100 * share).toFixed(share < 0.1 ? 1 : 0))} %`;

/** A number per second → "12/s", and for a quiet queue the count of a minute, "3/min". */
export const pace = (perSecond) => (!perSecond ? "0" : perSecond >= 1 ? `${rate(perSecond)}/s` : `${Math.max(1, Math.round(60 * perSecond))}/min`);

/** A number per second. */
export function rate(number) {
  if (number === null || number === undefined) return "–";
  return number >= 100 ? short(number) : number >= 10 ? number.toFixed(0) : number === 0 ? "0" : number.toFixed(number < 0.1 ? 2 : 1);
}

/** Seconds → "3 min 20 s": the two largest parts, or only the largest. */
export function span(seconds, most = 2) {
  if (seconds < 1) return seconds < 0.0005 ? "0 s" : `${Math.max(1, Math.round(seconds * 1000))} ms`;
  const parts = [];
  let rest = seconds < 10 ? Math.round(seconds * 10) / 10 : Math.round(seconds);
  for (const [unit, size] of SPANS) {
    const many = unit === "s" ? rest : Math.floor(rest / size);
    rest -= many * size;
    if (many) parts.push(`${unit === "s" ? Number(many.toFixed(1)) : many} ${unit}`);
    if (parts.length === most || (parts.length && many === 0)) break;
  }
  return parts.join(" ");
}

/** A smaller difference between two clocks may be the time that a response took. */
const SKEW_MS_MIN = 1_500;
let skewMs = 0;

/** The cluster's time in milliseconds. The clock of the user's machine may be wrong. */
export const now = () => Date.now() + skewMs;

/** Follow the cluster's clock, which has shown this time within the last `tookMs`. Returns whether `now` has moved. */
export function followClock(text, tookMs) {
  const aheadMs = Date.parse(text) + tookMs / 2 - now();
  const isOff = Math.abs(aheadMs) > SKEW_MS_MIN + tookMs / 2;
  if (isOff) skewMs += aheadMs;
  return isOff;
}

/** A time → how long ago, or how long until then. parts: how exactly. */
export function ago(text, parts = 2) {
  const seconds = (now() - Date.parse(text)) / 1000;
  if (Math.abs(seconds) < 1) return "now";
  return seconds > 0 ? `${span(Math.floor(seconds), parts)} ago` : `in ${span(Math.ceil(-seconds), parts)}`;
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit", timeZoneName: "short" });
const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });

/** A time → "14:03:07 CET", in the browser's zone, with the day if it is another one. */
export function clock(text) {
  const time = new Date(text);
  const today = time.toDateString() === new Date(now()).toDateString();
  return today ? CLOCK.format(time) : `${DAY.format(time)}, ${CLOCK.format(time)}`;
}

/** The same without the seconds. */
export const minute = (text) => clock(text).replace(/(\d\d:\d\d):\d\d/, "$1");

/** The name of the browser's time zone, as `clock` shows it now. */
export const zone = () => CLOCK.formatToParts(now()).find(({ type }) => type === "timeZoneName").value;

const EVENTS = {
  enqueue: "Enqueued",
  update: "Changed",
  hold_back: "Not ready",
  become_due: "Due",
  hand_out: "Delivered",
  extend: "Lease extended",
  progress: "Progress",
  answer: "Answered",
  conclude: "Concluded",
  retry: "Failed, will be retried",
  retry_now: "Failed, queued again",
  give_up: "Failed permanently",
  release: "Released",
  release_later: "Released, waits",
  lose_lease: "Lease expired",
  lose_last_lease: "Last lease expired",
  request_cancel: "Asked to stop",
  cancel: "Cancelled",
  expire: "Expired",
  redrive: "Redriven",
  dead_letter: "Moved to the dead-letter queue",
  purge: "Purged",
};

/** hand_out → "Delivered". */
export const happened = (event) => EVENTS[event] ?? words(event);

/** IN_PROGRESS → "In progress". */
export function words(name) {
  const text = name.toLowerCase().replaceAll("_", " ");
  return text[0].toUpperCase() + text.slice(1);
}

/** approval#2 → "approval (2)". */
export const stepLabel = (name) => name.replace(/#(\d+)$/, " ($1)");

/** How the children of a job stand: "37 of 50 done, 1 failed". */
export function tallied({ total, concluded, failed, unfinished, cancelled = 0 }) {
  const gone = total - concluded - failed - unfinished;
  return [`${count(concluded)} of ${count(total)} done`, failed > cancelled && `${count(failed - cancelled)} failed`, cancelled > 0 && `${count(cancelled)} cancelled`, gone > 0 && `${count(gone)} no longer kept`].filter(Boolean).join(", ");
}

/** 1536 → "1.5 KiB". */
export function size(bytes = 0) {
  const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), 4);
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}
