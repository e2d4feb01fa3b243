/** One job: what it is, why it does not run, what went wrong, and what happened to it. */

import { look, looked } from "./api.js";
import { chooseThatOf } from "./clusters.js";
import { fill, h } from "./dom.js";
import { ago, clock, count, described, many, span, UNTYPED } from "./format.js";
import { graph } from "./graph.js";
import { attemptOf, duration, jobLink, stateBadge, taskLink } from "./job-parts.js";
import { member, parsed } from "./json.js";
import { keepFresh } from "./live.js";
import { output } from "./output.js";
import { to } from "./router.js";
import { reason } from "./schedules.js";
import { may } from "./session.js";
import { timeline } from "./timeline.js";
import { changeList, forgottenWords } from "./timeline-details.js";
import { block, card, complain, empty, endThrottlingButton, facts, head, moment, pauseButton, shortened } from "./widgets.js";
import { errors } from "./errors.js";
import { actions, stepsOf } from "./job-actions.js";

const LINKS_MAX = 5;
/** Fields that are shown in their own way, or not at all. Other texts are shown under their names. */
const SHOWN = /^(type|status|queue|payload|result|consumer|on_parent_failure|on_failure|dead_letter_source|last_error|reason|shared_limit|waiting_for|\w+_at|(unique|fairness|limit|order)_key)$/;
const STEP_WAITS = { answer: "This job waits for the answer ", step_retry: "This job waits for the next try of the failed step " };
const REASONS = {
  next: () => "This job is next in line for a consumer that takes its type and tags.",
  behind: ({ ahead }, { type }) => ["This job waits for a consumer that takes the ", typeLink(type), `, with ${many(ahead, "job")} before it.`],
  workers_busy: ({ busy_with: type, ...why }, job) => ["All workers that take this job are busy", type ? [", mostly with the ", typeLink(type)] : "", ". Raise their ", h("code", { class: "code" }, "--concurrency"), ", or add workers.", busyKey(why, job)],
  failing_type: () => "Jobs of that type keep failing, so fix their cause first.",
  left_out_long_runs: () => "Workers leave out this job's type, because its long runs fill their share of the slots. The other slots are reserved for quicker types.",
  left_out_slow_failures: () => "Workers leave out this job's type, because its jobs fail slowly and fill their share of the slots.",
  left_out_low_priority: () => "Workers leave out this job's type, because slow jobs have a better priority or an earlier queue.",
  left_out_stepped_back: () => "Workers have stepped back from this job's type, because it fails there and succeeds elsewhere.",
  left_out_crashes: () => "Workers leave out this job's type, because its jobs have crashed a process, and now run one at a time.",
  left_out_hung_handlers: () => "Workers leave out this job's type, because too many of its handlers still run after their time limit.",
  left_out_unsent_results: () => "Workers leave out this job's type until they have sent the large results of earlier jobs.",
  blocked: ({ waits_for: ids }) => ["This job waits for ", links(ids), "."],
  order: ({ waits_for: ids }, job) => ["Jobs with the order key ", keyLink(job, "order_key"), " run one at a time, and this job waits for ", links(ids.slice(-1)), "."],
  at_once: () => "This job is a child, and its gather already has as many children in flight as at_once allows. The job starts in its turn as they end.",
  parent_failed: () => "A dependency failed or was purged: redrive the dependency, or redrive this job to skip the dependency.",
  queue_paused: ({ queue }, job, refresh) => paused(queue, job, refresh),
  expires_first: () => "This job will expire before it can run.",
  key_paused: (_, job) => ["The limit key ", keyLink(job, "limit_key"), " is paused. You can resume it on ", queuePage(job), "."],
  in_progress_limit: (why, job) => ["The queue has reached its limit of jobs in progress.", busyKey(why, job)],
  rate_limit: ({ until }) => `The queue has reached its rate limit; the next job is delivered ${ago(until)}.`,
  key_in_progress_limit: ({ busy_with: type }) => ["This job's limit key has reached its limit of jobs in progress", type ? [", mostly with the ", typeLink(type), ". If those jobs are slow, give their task its own queue"] : "", "."],
  key_rate_limit: ({ until }) => `The queue's per-key rate limit is reached for this job's limit key; the next job is delivered ${ago(until)}.`,
  shared_in_progress_limit: () => "The job's shared limit has too little free capacity; other jobs must finish first.",
  shared_rate_limit: ({ until }) => `The job's shared rate limit is reached; capacity is available again ${ago(until)}.`,
  cost_limit: ({ until }) => `The queue has reached its cost limit; the next job is delivered ${ago(until)}.`,
  key_cost_limit: ({ until }) => `The queue's per-key cost limit is reached for this job's limit key; the next job is delivered ${ago(until)}.`,
  shared_cost_limit: ({ until }) => `The job's shared cost limit is reached; the next job is delivered ${ago(until)}.`,
  throttled: ({ until }, job, refresh) => [`The queue is paused because a job was throttled; the next job is delivered ${ago(until)}. `, may("POST /queues/{name}/resume", job.queue) && endThrottlingButton(job.queue, refresh, { kind: "small" })],
  key_throttled: ({ until }) => `Jobs with this limit key are paused because one of them was throttled; the next job is delivered ${ago(until)}.`,
  shared_throttled: ({ until }) => `The shared limit is paused because a job was throttled; the next job is delivered ${ago(until)}.`,
  throttled_again: ({ until }) => `This job was throttled several times in a row, and can run again ${ago(until)}, or when its queue is resumed.`,
  spawn_refused: ({ refusal }) => `The jobs that this job tried to enqueue were refused: ${refusal}.`,
  other_turn: () => "This job shares a limit with other jobs, and a consumer of those jobs gets the next free capacity.",
  delayed: ({ until }) => `This job is delayed and can run ${ago(until)}.`,
  asleep,
  children: ({ until }, { waiting_for: name }) => ["This job waits for the children of the step ", h("b", {}, name), until ? ` until ${clock(until)}, ${ago(until)}.` : "."],
  cleanup_waits: () => "This job is the clean-up of a failed job, and starts when that job's children have ended.",
  cluster_full: () => "The cluster is full, and older jobs of this type wait for room for their children or next jobs.",
  step_errors: () => "This job has stored step errors, so it is delivered only to cqueue's workers, and to consumers that send the header Consumer-Knows: step-errors.",
  backing_off: ({ until }) => `An attempt failed; the job can be retried ${ago(until)}.`,
  held: ({ until }, { consumer }) => [consumer ? ["Consumer ", consumerLink(consumer)] : "A consumer", ` holds this job. The lease ends ${ago(until)}.`],
  cancel_requested: () => "The consumer was asked to stop.",
};

/** A job also keeps a wait that its handler has cancelled, so none of several waits is singled out. */
function asleep({ until, reason: kind }, { waiting_for: first, waits = [] }) {
  const end = `${clock(until)}, ${ago(until)}.`;
  const anyOf = (names) => names.map((name, at) => [at > 0 && " or ", h("b", {}, name)]);
  if (waits.length > 1 && kind !== "step_retry")
    return ["This job has begun waits for ", waits.map(({ names }, at) => [at > 0 && ", and for ", anyOf(names)]), `. The earliest deadline is ${end}`];
  return [STEP_WAITS[kind] ?? "This job waits for the step ", anyOf(waits.length === 1 ? waits[0].names : [first]), ` until ${end}`];
}

/** queue: the answer of GET /queues/{name}, if the caller may read it. */
function paused(queue, job, refresh) {
  if (!queue) return "The job's queue or the whole cluster is paused.";
  if (!queue.paused) return ["The whole cluster is paused after a restore. End the pause with ", h("code", { class: "code" }, "cqueue cluster resume"), "."];
  return ["The queue ", queueLink(job.queue), " is paused. ", may("POST /queues/{name}/resume", job.queue) && pauseButton(queue, queuePath(job), refresh, { kind: "small" })];
}

const queuePath = (job) => `/queues/${encodeURIComponent(job.queue)}`;

const typeLink = (type) => ["type ", taskLink(type, { class: null }), type === UNTYPED ? " (the default type)" : ""];

/** Jobs by their ids: "job 4", "jobs 4, 5", each a link, and how many more there are. */
const links = (ids) => [
  ids.length === 1 ? "job " : "jobs ",
  ids.slice(0, LINKS_MAX).map((id, at) => [at > 0 && ", ", h("a", { href: to(["jobs", String(id)]) }, String(id))]),
  ids.length > LINKS_MAX && ` and ${count(ids.length - LINKS_MAX)} more`,
];

export function show(main, { parts, signal }) {
  const id = parts[1];
  const path = `/jobs/${encodeURIComponent(id)}`;
  const dependencies = graph(id, signal);
  const written = output(id, signal);
  const drawTimeline = timeline(signal);

  async function refresh() {
    try {
      const [found, history, why, log] = await Promise.all([
        looked(path),
        look(`${path}/history`),
        look(`${path}/explain`),
        may("GET /jobs/{id}/log") && look(`${path}/log`),
      ]);
      if (!signal.aborted) chooseThatOf(id);
      const asksQueue = why.reasons.includes("queue_paused") && may("GET /queues/{name}");
      const queue = asksQueue && (await look(queuePath(found.json)).catch(() => null));
      if (!signal.aborted) fill(main, view(found, { history, why: { ...why, queue }, log, drawTimeline, written }, dependencies, path, refresh));
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "gone") fill(main, head(`Job ${id}`, { above: crumb() }), empty("This job is no longer kept", "The job was purged, or it finished and was removed later."));
      else if (error.code === "not_found") fill(main, head(`Job ${id}`, { above: crumb() }), empty("There is no such job", "No job has this id yet, or your token cannot access its queue."));
      else complain(error);
    }
  }

  fill(main, head(`Job ${id}`, { above: crumb() }), dependencies);
  keepFresh(refresh, { filter: { job: id }, everyMs: 2_000, signal });
}

const crumb = () => h("a", { class: "crumb", href: to(["jobs"]) }, "Jobs");

function view({ json: job, text }, { history, why, log, drawTimeline, written }, dependencies, path, refresh) {
  const lastRun = history.changes.findLast((one) => one.event === "hand_out");
  const listed = { reason: why.reason ?? why.reasons[0], started_at: lastRun?.at };
  const waiting = { ...job, ...listed };
  const isWorkflow = stepsOf(job).length > 0 || job.waits || job.tries?.running_steps || job.tries?.failed_steps;
  return [
    head(job.type === UNTYPED ? `Job ${job.id}` : [taskLink(job.type, { class: "plain-link" }), ` #${job.id}`], { above: crumb(), beside: [stateBadge(waiting)], actions: actions(job, why, text, path, refresh) }),
    why.failing_child && heldUp(why.failing_child),
    job.tries?.step && failingStep(job.tries),
    job.tries?.failed_steps && failedIn(job.tries.failed_steps, job.step_errors),
    explained(why, job, refresh),
    why.location && located(why.location),
    dependencies,
    drawTimeline({ job: { ...parsed(text), ...listed, tries: job.tries }, history, why }),
    h(
      "div",
      { class: "two wide-first" },
      h(
        "div",
        { class: "column" },
        job.errors && errors(job),
        written,
        block("Payload", described(member(text, "payload"))),
        "result" in job && block("Result", described(member(text, "result"))),
        job.attributes && attributes(job),
        log && log.lines.length > 0 && logged(log),
      ),
      h("div", { class: "column" }, about(waiting, history.changes), !isWorkflow && card("History", forgottenWords(history), changeList(history))),
    ),
  ];
}

/** Where the code of a running job was a moment ago. */
const located = ({ frames, age_seconds: age }) =>
  card("Where it is", `${span(Math.round(age))} ago`, h("pre", { class: "code frames", tabindex: "0", "aria-label": "Frames" }, described(frames).replace(/^ {2}/gm, "")));

const heldUp = ({ id, type, attempt, error }) =>
  h("p", { class: "callout bad", "data-key": "child" }, "This job is held up by ", jobLink(id), " (", taskLink(type), attempt ? `), attempt ${attempt}: ` : "): ", h("b", { class: "code" }, described(error) || "its worker was lost, or sent no error"));

/** The name of a failed step, with the number of its try if the job counts that. */
function withTry({ name }, errors = []) {
  const retried = errors.find((each) => each.name === name && each.will_retry);
  return retried ? `${name} (try ${retried.retries})` : name;
}

const failedIn = (steps, errors) =>
  h("p", { class: "callout bad", "data-key": "failed" }, `The last attempt failed in the ${steps.length > 1 ? "steps" : "step"} `, h("b", {}, steps.map((step) => withTry(step, errors)).join(", ")), ".");

const failingStep = ({ step, error, failing_since: since }) =>
  h("p", { class: "callout bad", "data-key": "step" }, `This job is failing since ${clock(since)}, in the step `, h("b", {}, step), ": ", h("b", { class: "code" }, error));

const keyLink = (job, name) => h("a", { href: to(["jobs"], { [name]: job[name] }) }, job[name]);

const queuePage = (job) => h("a", { href: to(["queues", job.queue]) }, "the queue's page");

/** Names the key whose jobs hold most slots, and the remedy. */
function busyKey({ busy_limit_key: limit, busy_fairness_key: fairness }, job) {
  if (limit) return [" The limit key ", h("b", {}, limit), " holds most slots. You can pause or limit it on ", queuePage(job), "."];
  return fairness ? [" The fairness key ", h("b", {}, fairness), " holds most slots. You can let the keys share time in the settings on ", queuePage(job), "."] : "";
}

function explained(why, job, refresh) {
  // That a job is next in line, or delayed, does not matter if there is a more specific reason.
  const [first, second] = why.reasons;
  const isVague = (second && ["next", "behind"].includes(first)) || ["throttled_again", "spawn_refused"].includes(second);
  const names = why.reasons.slice(isVague ? 1 : 0).filter((name) => name in REASONS);
  const reasons = second === "no_consumer" ? unattended(why, job) : names.map((name) => REASONS[name](why, job, refresh));
  if (names.some((name) => name.startsWith("key_"))) reasons.push(["The limit key is ", keyLink(job, "limit_key"), "."]);
  if (names.some((name) => name.startsWith("shared_"))) reasons.push(["The shared limit is ", keyLink(job, "shared_limit"), "."]);
  if (why.parked) reasons.unshift(`This job is parked, because ${described(why.parked)}.${why.until ? ` It is tried again ${ago(why.until)}.` : ""}`);
  if (why.held_by) reasons.push(["The limit's capacity is in use by ", links(why.held_by), "."]);
  for (const name of why.paused_queues ?? []) reasons.push(["This job has children in the queue ", queueLink(name), ", which is paused."]);
  if (why.unset_limit) reasons.push(`The job's shared limit ${why.unset_limit} does not exist, so that limit has no effect.`);
  return reasons.length > 0 && h("p", { class: "callout" }, reasons.flatMap((text) => [" ", text]).flat(Infinity).slice(1));
}

/** Why a job waits that lacks a consumer: that comes first. */
const unattended = ({ ahead }, { queue, type }) => [["No consumer takes the ", typeLink(type), ` from the queue ${queue}. Start a worker that does.`], ahead > 0 && `${many(ahead, "job")} will be delivered before it.`].filter(Boolean);

const attributes = (job) =>
  h(
    "section",
    { class: "card", "aria-label": "Attributes" },
    h("div", { class: "card-head" }, h("h2", {}, "Attributes")),
    facts(Object.entries(job.attributes).map(([name, { data_type: type, value }]) => [name, shortened(value), " ", h("span", { class: "hint" }, type)])),
  );

function logged({ lines, forgotten }) {
  const isSeveral = lines[0].attempt !== lines.at(-1).attempt;
  return h(
    "section",
    { class: "card", "aria-label": "Log" },
    h("div", { class: "card-head" }, h("h2", {}, "Log"), forgotten > 0 && h("span", { class: "hint" }, `${many(forgotten, "older line")} not kept`)),
    h(
      "div",
      { class: "log from-end", role: "group", tabindex: "0", "aria-label": "Lines" },
      h(
        "ol",
        {},
        lines.map((line, at) =>
          h(
            "li",
            { "data-key": forgotten + at },
            isSeveral && line.attempt !== lines[at - 1]?.attempt && h("b", {}, `Attempt ${line.attempt}`),
            h("time", { datetime: line.at, class: "hint" }, clock(line.at)),
            h("span", { class: "code" }, described(line.text)),
          ),
        ),
      ),
    ),
  );
}

/** A link to the jobs that match a filter, if the caller may list jobs. */
const jobsLink = (filter, text) => (may("GET /jobs") ? h("a", { href: to(["jobs"], filter) }, text) : text);
const consumerLink = (name) => jobsLink({ consumer: name }, name);
const queueLink = (name) => (may("GET /queues/{name}") ? h("a", { href: to(["queues", name]) }, name) : name);

/** source_url → Source url */
const titled = (name) => name[0].toUpperCase() + name.slice(1).replaceAll("_", " ");

function about(job, changes) {
  const { consumer, waited } = lastAttempt(job, changes);
  return h(
    "section",
    { class: "card", "aria-label": "About" },
    h("div", { class: "card-head" }, h("h2", {}, "About")),
    facts([
      ["Queue", queueLink(job.queue)],
      job.cost && ["Estimated cost", String(job.cost)],
      job.on_failure && ["Clean-up", job.cleanup_id ? jobLink(job.cleanup_id) : `${job.on_failure}, if it fails`],
      job.cleanup_of && ["Cleans up after", jobLink(job.cleanup_of)],
      job.parent_id && ["Child of", jobLink(job.parent_id)],
      job.successor_id && ["Continued by", jobLink(job.successor_id)],
      job.given_up_by && ["Given up by", jobLink(job.given_up_by)],
      job.dead_letter_source && ["Moved from", queueLink(job.dead_letter_source)],
      ["Type", taskLink(job.type), job.type === UNTYPED && h("span", { class: "hint" }, " the default type")],
      consumer && [job.consumer ? "Consumer" : "Last consumer", consumerLink(consumer)],
      ["Priority", count(job.priority)],
      ["Attempt", attemptOf(job), job.attempt === 0 && job.waiting_for && h("span", { class: "hint block" }, "a run that ends in a wait uses no attempt")],
      ["Created", ...moment(job.created_at)],
      job.run_at && !job.steps?.some((step) => step.has_children && step.name === job.waiting_for) && ["Can run", ...moment(job.run_at)],
      job.lease_expires_at && ["Lease ends", ...moment(job.lease_expires_at)],
      job.lease_token && ["Lease token", String(job.lease_token)],
      job.expires_at && ["Expires", ...moment(job.expires_at)],
      job.finished_at && ["Finished", ...moment(job.finished_at)],
      waited !== null && ["Waited", span(waited), job.tries && h("span", { class: "hint" }, " before the last run")],
      (job.started_at || job.tries) && [job.status === "IN_PROGRESS" ? "Runs for" : "Ran", duration(job), job.tries && h("span", { class: "hint" }, " in all runs")],
      job.tags?.schedule && may("GET /schedules/{name}") && ["Schedule", h("a", { href: to(["schedules", job.tags.schedule]) }, job.tags.schedule), " ", reason(job)],
      job.unique_key && ["Unique key", job.unique_key],
      job.fairness_key && ["Fairness key", job.fairness_key],
      job.shared_limit && ["Shared limit", `${job.shared_limit}, ${many(job.limit_weight, "unit")}`],
      job.limit_key && ["Limit key", job.limit_key],
      job.order_key && ["Order key", job.order_key],
      ...Object.entries(job).filter(([name, value]) => typeof value === "string" && !SHOWN.test(name)).map(([name, value]) => [titled(name), value]),
      (job.progress?.percent !== undefined || Boolean(job.progress?.note)) && ["Progress", ...progress(job.progress)],
      job.tags && ["Tags", h("span", { class: "tags" }, Object.entries(job.tags).map(([name, value]) => h("span", { class: "tag" }, jobsLink({ tag: `${name}:${value}` }, `${name}:${value}`))))],
    ]),
  );
}

/** {consumer, waited}: who had the job last, and for how many seconds it was ready before that. */
function lastAttempt(job, changes) {
  const at = changes.findLastIndex((one) => one.event === "hand_out");
  if (at < 0) return { consumer: null, waited: null };
  let ready = at;
  while (ready > 0 && changes[ready - 1].status === "QUEUED") ready -= 1;
  const handedOutMs = Date.parse(changes[at].at);
  // The history does not say that a worker gave the job back unrun, but `ready_at` does.
  const readyMs = Math.min(...[changes[ready].at, job.tries?.ready_at].filter(Boolean).map(Date.parse));
  return { consumer: changes[at].consumer, waited: ready < at ? (handedOutMs - readyMs) / 1000 : null };
}

const progress = ({ percent, note }) => [
  percent !== undefined && [h("progress", { max: 100, value: percent, "aria-label": "Progress" }), ` ${percent} % `],
  note,
];
