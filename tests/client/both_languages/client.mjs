// Does with the client for Node.js what client.py does with that for Python.
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, CqueueError, Dead, Retry, Throttled, Worker } from "cqueue-client";

const camel = (name) => name.replace(/_s$/, "_seconds").replaceAll(/_(\w)/g, (_, letter) => letter.toUpperCase());
const camelKeys = (fields) => Object.fromEntries(Object.entries(fields).map(([name, value]) => [camel(name), value]));
const plain = (value) =>
  Array.isArray(value) ? value.map(plain) : value?.payloadJson ? { ...value, payload_json: value.payloadJson } : value;

const snake = (name) => name.replaceAll(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
const tenant = new AsyncLocalStorage();
const elsewhere = AsyncLocalStorage.snapshot();

async function call() {
  const known = {};
  const resolve = (value) =>
    Array.isArray(value) ? value.map(resolve) : /^\$/.test(value) ? known[value.slice(1)] : value;
  let client;
  let logged;
  const begun = [];
  const realNow = Date.now;
  // The calls that are no methods here.
  const others = {
    open(nodes, settings) {
      client?.close();
      logged = [];
      client = new Client(nodes, { ...camelKeys(settings), log: (event) => logged.push(event) });
    },
    logged: () => logged,
    wall_clock: (seconds) => void (Date.now = seconds === null ? realNow : () => seconds * 1000),
    begin(...calls) {
      const controller = new AbortController();
      // An enqueue with a signal shares no request.
      const { signal } = controller;
      const withSignal = ([name, given]) => [name, name === "dequeue" ? [{ ...given[0], signal }] : given];
      begun.push({ controller, outcomes: others.together(...calls.map(withSignal)) });
    },
    end(how) {
      const { controller, outcomes } = begun.pop();
      if (how === "abort") controller.abort();
      return outcomes;
    },
    transfer_leadership: () => client.call("POST /cluster/transfer", {}, {}),
    open_with_variable(variable, nodes) {
      process.env.CQUEUE_NODE = variable;
      try {
        others.open(nodes, {});
      } finally {
        delete process.env.CQUEUE_NODE;
      }
    },
    index: () => client.index,
    register(handlers, options = {}) {
      const worker = new Worker();
      for (const types of handlers) {
        const names = Array.isArray(types) ? types : Array.from({ length: types }, (_, at) => `type${at}`);
        worker.job(...(names.length > 0 ? [names] : []), () => {}, camelKeys(options));
      }
    },
    run_without_handlers: (nodes) => new Worker(nodes).run(),
    make_worker: (settings) => void new Worker(undefined, camelKeys(settings)),
    together: (...calls) => Promise.all(calls.map((each) => outcomeOf(...each))),
    async iter_jobs(which) {
      const jobs = [];
      for await (const job of client.iterJobs(which)) jobs.push(job);
      return jobs;
    },
    async output(job) {
      const events = [];
      for await (const event of client.output(job)) events.push(event);
      const chunks = events.filter(({ kind }) => kind === "chunk").map(({ value }) => value);
      const { status, cut = false } = events.at(-1);
      return { count: chunks.length, text: chunks.join(" ").slice(0, 99), status, cut };
    },
    delete_queue: (name, options) => client.call("DELETE /queues/{name}", { name }, undefined, options),
    pause_queue: (name) => client.call("POST /queues/{name}/pause", { name }),
    resume_queue: (name) => client.call("POST /queues/{name}/resume", { name }),
    delete_schedule: (name) => client.call("DELETE /schedules/{name}", { name }),
    run_schedule: (name) => client.call("POST /schedules/{name}/run", { name }),
  };
  async function outcomeOf(name, given, target) {
    try {
      const result = await (others[name] ?? client[camel(name)].bind(client))(...resolve(given));
      known[target] = result;
      return { result: plain(result) ?? null };
    } catch (error) {
      const { code, message, pointer, requestId } = error;
      if (error instanceof CqueueError) return { error: error.name, code, message, pointer, request_id: requestId };
      if (error.name === "AbortError") return { code: "aborted" };
      return { error: "invalid", argument: snake(error.message.split(":")[0]).replace(/(?<!lease)_seconds$/, "_s") };
    }
  }
  for await (const line of createInterface(process.stdin))
    console.log(JSON.stringify(await outcomeOf(...JSON.parse(line))));
}

const nested = (depth) => (depth > 1 ? [nested(depth - 1)] : []);

const ERRORS = { type: TypeError, range: RangeError };
let tries = 0;
let running = 0;
let worker;
const called = new Set();

const events = new WeakMap();
/** A promise for the event of this name within one call of a handler, with the function that sets the event. */
function eventOf(owner, name) {
  if (!events.has(owner)) events.set(owner, {});
  let set;
  return (events.get(owner)[name] ??= Object.assign(new Promise((resolve) => (set = resolve)), { set }));
}

async function loopAround(kinds, job, context) {
  const act = () => (++tries <= kinds.length ? Promise.reject(new ERRORS[kinds[tries - 1]]()) : tries);
  const course = [];
  for (;;) {
    try {
      return [...course, await context.step("card", act)];
    } catch (error) {
      if (!(error instanceof TypeError || error instanceof RangeError)) throw error;
      course.push(error instanceof TypeError ? "type" : "range");
      await context.sleep("pause", { seconds: 0 });
    }
  }
}

async function perform(list, job, context) {
  let result;
  for (const [[action, value]] of list.map(Object.entries)) result = await actions[action](value, job, context);
  return result;
}

const actions = {
  pause: (seconds) => sleep(seconds * 1000),
  block: (seconds) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, seconds * 1000),
  wait_for_stop: async (_, job, context) => {
    if (!context.signal.aborted) await new Promise((stop) => context.signal.addEventListener("abort", stop));
    console.log(context.reason);
    context.check();
  },
  wait_for_go: () => once(process.stdin.resume(), "data").then(() => void process.stdin.pause()),
  hang: () => new Promise(() => {}),
  stop_worker: () => void worker.stop(),
  crowd: async (count) => {
    const before = ++running;
    if (running >= count) eventOf(worker, "crowded").set();
    await eventOf(worker, "crowded");
    await sleep(10);
    running--;
    return before;
  },
  first_and_later: ([first, later], job, context) =>
    perform(called.has(job.id) ? later : (called.add(job.id), first), job, context),
  own_job: (_, job) => job,
  abort: (text) => Promise.reject(new DOMException(text, "AbortError")),
  fail: (text) => Promise.reject(new TypeError(text)),
  rethrow: ([first, second, how], job, context) =>
    perform(first, job, context).catch(async (cause) => {
      await perform(second, job, context);
      if (how === "throttled") throw new Throttled(0.1, { cause });
      throw how === "retry" ? new Retry("", { cause }) : cause;
    }),
  all: (lists, job, context) => Promise.all(lists.map((list) => perform(list, job, context))),
  race: (lists, job, context) => Promise.race(lists.map((list) => perform(list, job, context))),
  set: (name, job) => eventOf(job, name).set(),
  until: (name, job) => eventOf(job, name),
  catch: (list, job, context) => perform(list, job, context).catch(() => "caught"),
  each: async (list, job, context) => {
    const results = [];
    for (const action of list) results.push(await perform([action], job, context));
    return results;
  },
  many_steps: async (count, job, context) => {
    for (let at = 0; at < count; at++) await context.step(`row ${at}`, () => 0);
  },
  step_of: ([name, list, maxAttempts, seconds], job, context) =>
    context.step(name, () => perform(list, job, context), maxAttempts && { maxAttempts, backoff: { seconds } }),
  retrying: (settings, job, context) => context.step("call", () => 0, camelKeys(settings)),
  loop_around: loopAround,
  sleep_until: ([name, time], job, context) => context.sleepUntil(name, new Date(time)),
  wait_for_any: async ([names, timeoutSeconds], job, context) => {
    const answer = await context.waitForAny(names, { timeoutSeconds });
    return answer && [answer.name, answer.value];
  },
  log_if_last: (_, job, context) => context.log(context.isLastAttempt ? "last" : "not last"),
  log_long: ([lines, chars], job, context) => context.log(Array(lines).fill("x".repeat(chars)).join("\n")),
  note_long: (chars, job, context) => context.progress(1, "x".repeat(chars)),
  throw_long: (chars) => Promise.reject(new Error(`${"x".repeat(chars)}\ud800 the end`)),
  nested,
  say: (text) => console.log(text),
  write: (chunks, job, context) => chunks.forEach((chunk) => context.write(chunk)),
  write_elsewhere: (chunk, job, context) => new Promise((done) => elsewhere(() => setTimeout(() => done(context.write(chunk))))),
  write_for: ([chunk, step], job, context) => context.write(chunk, { step }),
  write_attempt: (_, job, context) => context.write(job.attempt),
  write_long: (count, job, context) => Array(count).fill("x".repeat(9_997)).forEach((chunk) => context.write(chunk)),
  log: (text, job, context) => context.log(text),
  progress: (values, job, context) => context.progress(...values),
  step: ([name, value], job, context) => context.step(name, () => (context.log(name), value)),
  sleep: ([name, seconds], job, context) => context.sleep(name, { seconds }),
  wait_for: ([name, timeoutSeconds], job, context) => context.waitFor(name, { timeoutSeconds }),
  parents: async (_, job, context) => (await context.parents()).map(({ result }) => result),
  gather: ([name, jobs], job, context) => context.gather(name, jobs),
  gather_at_once: ([name, jobs, atOnce], job, context) => context.gather(name, jobs, { atOnce }),
  gather_texts: async ([name, jobs, timeoutSeconds], job, context) => {
    const outcomes = await context.gather(name, jobs, { returnErrors: true, timeoutSeconds });
    return outcomes.map((each) => (each instanceof Dead ? each.message : each));
  },
  pass_on: async ([name, child], job, context) => {
    const answer = await context.waitFor(name);
    const payload = await context.step("copy", () => answer);
    return String(await context.gather("child", [{ ...child, payload }]));
  },
  enqueue_next: (jobs, job, context) => context.enqueueNext(jobs),
  report_for_ever: async (_, job, context) => {
    for (; ; await sleep(20)) context.progress(1);
  },
  tenant: (name) => {
    const before = tenant.getStore() ?? "none";
    tenant.enterWith(name);
    return { before };
  },
  text: (_, job) => "x".repeat(job.payload),
  circle: () => {
    const value = [];
    value.push(value);
    return value;
  },
  later: (inSeconds) => Promise.reject(new Retry("later", { inSeconds })),
  echo: (_, job) => job.payload,
  return: (value) => value,
  retry: (error) => Promise.reject(new Retry(error, { inSeconds: 0 })),
  fail_once: (error, job) => (job.steps ? undefined : Promise.reject(new TypeError(error))),
  throttled: (seconds) => Promise.reject(new Throttled(seconds)),
  used: (cost, _job, context) => context.used(cost),
  dead: (error) => Promise.reject(new Dead(error)),
  throw: (error, job) => (job.attempt === 1 ? Promise.reject(new TypeError(error)) : undefined),
};

async function work(nodes, settings, types) {
  const { untilEmpty, stoppedEarly, middleware = [], limits = {}, logs = [], logThrows, ...others } = camelKeys(settings);
  const log = (event, fields) => {
    console.warn(event, fields);
    if (!logs.includes(event)) return;
    console.log(event);
    if (logThrows) throw new Error("no log");
  };
  worker = new Worker(nodes, { ...others, log });
  for (const name of middleware) {
    worker.middleware(async (job, context, next) => {
      console.log(`${name}:before`);
      try {
        await next();
      } catch (error) {
        if (!(error instanceof TypeError)) throw error;
        if (name !== "lenient") throw new Dead(`${name} has caught ${error.message}`);
      } finally {
        console.log(`${name}:after`);
      }
    });
  }
  for (const [type, list] of Object.entries(types)) {
    const names = type === "*" ? [] : [type];
    worker.job(...names, (job, context) => perform(list, job, context), { timeoutSeconds: limits[type] });
  }
  if (stoppedEarly) {
    await worker.stop();
    await worker.run();
    console.log("returned");
    await actions.wait_for_go();
  }
  await worker.run({ untilEmpty });
}

const [mode, ...settings] = process.argv.slice(2);
await { call, work }[mode](...settings.map((text) => JSON.parse(text)));
