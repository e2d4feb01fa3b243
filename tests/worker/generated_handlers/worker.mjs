// A worker that runs the programs of tests/worker/generated_handlers/programs.py. worker.py is its twin, and describes the arguments.
import assert from "node:assert/strict";
import { appendFileSync, existsSync, writeFileSync } from "node:fs";
import { setTimeout as pause } from "node:timers/promises";
import { ChildFailed, ChildrenFailed, Client, Dead, Encryption, Retry, Worker } from "cqueue-client";

class Declined extends Error {
  static saved = ["step"];

  constructor({ step }) {
    super("no funds");
    this.step = step;
  }
}

function limiter(free) {
  const queued = [];
  return async (act) => {
    if (free-- <= 0) await new Promise((go) => queued.push(go));
    try {
      return await act();
    } finally {
      free++;
      queued.shift()?.();
    }
  };
}

const WAIT = { timeoutSeconds: 3_600 };
const [address, folder, chancesMax, how, , code] = process.argv.slice(2);
const settings = {
  concurrency: 50,
  graceSeconds: 0,
  cleanupSeconds: 30,
  leaseSeconds: 86_400,
  errors: [Declined],
  codec: process.env.STEPS_KEY ? new Encryption({ steps: process.env.STEPS_KEY }, { default: "steps" }) : undefined,
  log() {},
};
const client = new Client(address, { codec: settings.codec });
const worker = new Worker(address, settings);
let chances = 0;

worker.job("child", ({ payload: [name, fails] }) => {
  if (fails) throw new Dead(name);
  return name;
});

worker.job(["part of str", "part of int"], () => {});

worker.job(async (job, context) => {
  const seen = [];

  const markOf = (event) => `${folder}/${job.id} ${event.replaceAll("/", " ")}`;

  function isFirst(event) {
    const mark = markOf(event);
    const wasThere = existsSync(mark);
    writeFileSync(mark, "");
    return !wasThere;
  }

  let runAtDetour = 0;

  function hasChanged(run) {
    if (code !== "new") return false;
    if (runAtDetour === 0) while (!isFirst(`run ${++runAtDetour}`));
    return runAtDetour >= run;
  }

  async function interrupt(point) {
    if (chancesMax === "each" && isFirst(point)) await pause(300);
    else if (["0", "each"].includes(chancesMax) || ++chances < Number(chancesMax)) return;
    if (how === "kill") process.kill(process.pid, "SIGKILL");
    worker.stop();
    while (!context.reason) await pause(2, undefined, { ref: false });
  }

  async function work(name, kind, caught) {
    await interrupt(`before ${name}`);
    const { steps = [], step_errors: errors = [] } = await client.get(job);
    const failed = errors.filter((each) => !each.will_retry).map((each) => each.name);
    const isStored = steps.some((each) => each.name === name) || (["declined", "spent"].includes(kind) && failed.includes(name));
    const unstored = caught.filter((each) => !failed.includes(each));
    const isUndone = kind === "down" && existsSync(markOf(`begun ${name} undo`));
    isFirst(`begun ${name}`);
    appendFileSync(`${folder}/ledger`, `${JSON.stringify([job.id, name, isStored || isUndone, unstored])}\n`);
    if (kind === "slow") await pause(10);
    await interrupt(`after ${name}`);
    if (kind === "shaky" && [0, 1, 2, 3].some((at) => isFirst(`${name} try ${at}`))) throw new Error("connection refused");
    if (kind === "declined" || kind === "spent" || (kind === "down" && !isUndone)) throw new Declined({ step: name });
    if (kind === "timeout") throw new DOMException("too late", "TimeoutError");
    if (kind === "invalid") throw new SyntaxError("x".repeat(9_000));
    if (kind === "group") throw new AggregateError([new Error("x".repeat(9_000))]);
    if (typeof kind === "number") throw Object.assign(new Error("refused"), { status: kind });
    if (["flaky", "retried"].includes(kind) && isFirst(name)) throw new Error("connection refused");
    return name;
  }

  function step(name, kind, caught) {
    const seconds = { retried: 3_600, spent: 0 }[kind];
    const retries = seconds === undefined ? {} : { maxAttempts: 2, backoff: { seconds, jitter: 0 } };
    return context.step(name, () => work(name, kind, caught), retries);
  }

  async function block(statements, rounds, caught) {
    const trace = [];
    for (const each of statements) {
      if (each[0] === "guard" && hasChanged(each[1])) return "too early";
      trace.push((await statement(each, rounds, caught)) ?? null);
    }
    return trace;
  }

  async function statement([verb, first, second, third], rounds, caught) {
    if (verb === "step") return step(first + rounds, second, caught);
    if (verb === "optional") context.optional(...first);
    if (verb === "removed") context.optional?.(first + rounds); // The last release may run this worker, too.
    if (verb === "removed" && (job.steps ?? []).every((each) => each.attempt)) await step(first + rounds, verb, caught);
    if (verb === "try") {
      try {
        return await block(first, rounds, caught);
      } catch (error) {
        if (third === "declined" && !(error instanceof Declined)) throw error;
        const failed = error.step ?? "another";
        return ["caught", failed, await block(second, rounds, [...caught, failed])];
      }
    }
    if (verb === "loop") {
      const trace = [];
      for (let at = 0; at < first; at++) trace.push(await block(second, `${rounds}/${at}`, caught));
      return trace;
    }
    if (verb === "finally") {
      try {
        return await block(second, rounds, caught);
      } finally {
        await step(first + rounds, "plain", caught);
      }
    }
    if (verb === "except") {
      const kind = { timeout: DOMException, invalid: SyntaxError, group: AggregateError }[second];
      return step(first + rounds, second, caught).catch((error) => (error instanceof kind ? second : "another"));
    }
    if (verb === "saga") {
      try {
        return await step(first + rounds, "down", caught);
      } catch (error) {
        await step(`${first}${rounds} undo`, second, caught);
        throw error;
      }
    }
    if (verb === "again") {
      const statuses = [];
      for (const kind of [...second, "again"]) await step(first + rounds, kind, caught).catch(({ status }) => statuses.push(status));
      return statuses;
    }
    if (verb === "read") await pause(50);
    if (verb === "queued") {
      const limit = limiter(second);
      return Promise.all(first.map((branch) => limit(() => block(branch, rounds, caught))));
    }
    if (verb === "all") {
      const order = [];
      const branches = first.map(async (branch, at) => {
        const trace = await block(branch, rounds, caught);
        order.push(at);
        return trace;
      });
      if (second === "settled") await Promise.allSettled(branches);
      const traces = await Promise.all(branches);
      if (second === "completed") await compare(third + rounds, order);
      return traces;
    }
    if (verb === "race") await compare(first + rounds, await race(first + rounds, second));
    if (verb === "messages") {
      const name = first + rounds;
      await context.step(`${name} sent`, async () => {
        for (const [at, value] of [...second.entries(), ...second.entries()]) {
          await client.send(name, value, { job: job.id, message_id: `${name} ${at}` });
        }
      });
      const values = [];
      while (values.length <= second.length) values.push(await context.waitFor(name, WAIT));
      return values;
    }
    if (verb === "sleep") await context.sleep(first, { hours: 1 });
    if (verb === "wait") {
      const answer = await context.waitFor(first, WAIT);
      return [answer, await block(answer ? second : third, rounds, caught)];
    }
    if (verb === "gather") {
      const jobs = second.map((fails, at) => ({ type: "child", payload: [`${first}${rounds}:${at}`, fails] }));
      const results = await context.gather(first + rounds, jobs, { returnErrors: third }).catch((error) => {
        if (error instanceof ChildrenFailed) return error.results;
        throw error;
      });
      return results.map((each) => (each instanceof ChildFailed ? "failed" : each));
    }
    if (verb === "first") {
      const names = first.map((name) => name + rounds);
      const answer = await context.waitForAny(names, WAIT);
      return answer && [answer.name, answer.value];
    }
    if (verb === "varied") await block(hasChanged(third) ? second : first, rounds, caught);
    if (verb === "undone") await undone(first + rounds, second, caught);
    if (verb === "changed") {
      const chosen = code !== "old" && (!third || (await context.patched("change"))) ? second : first;
      if (chosen) seen.push(await changedWork(chosen[0], chosen[1] + rounds, chosen[2]));
    }
  }

  async function undone(name, how, caught) {
    const undo = () => step(`${name} undo`, "plain", caught);
    try {
      if (how !== "retry" && isFirst("read")) throw new Error("connection refused");
      await step(name, how === "retry" ? "down" : "plain", caught);
    } catch (cause) {
      if (how !== "finally") await undo();
      throw how === "retry" ? new Retry("again", { cause }) : cause;
    } finally {
      if (how === "finally") await undo();
    }
  }

  async function compare(name, decision) {
    const stored = await context.step(`${name} decided`, () => decision);
    if (String(stored) !== String(decision)) appendFileSync(`${folder}/decisions`, `${JSON.stringify([job.id, stored, decision])}\n`);
  }

  async function race(name, how) {
    const stop = `${name} stop`;
    const answer = async () => {
      await client.answer(job.id, stop, 1).catch(() => {});
      if (how === "failing") throw new Declined({ step: name });
      return "step";
    };
    if (how === "timer") return Promise.race([context.sleep(stop, { hours: 1 }), context.step(name, () => pause(20, "step"))]);
    if (how === "reader") {
      const order = [];
      const one = async (part, readMs, stepMs) => {
        await pause(readMs);
        order.push(await context.step(name + part, () => pause(stepMs, part)));
      };
      await Promise.all([one(" a", 50, 0), one(" b", 0, 200)]);
      return order;
    }
    const signal = context.waitFor(stop, WAIT);
    if (how !== "listener") return Promise.race([signal, context.step(name, answer).catch(() => "error")]);
    let isStopped = false;
    signal.then(() => (isStopped = true));
    for (let at = 0; at < 3; at++) {
      if (isStopped) return at;
      await context.step(`${name} ${at}`, answer);
    }
    return "deaf";
  }

  async function changedWork(what, name, kind) {
    const convert = kind === "str" ? String : Number;
    const parse = (value) => assert.equal(value, convert(value));
    if (what === "child") await context.gather(name, [{ type: `part of ${kind}`, payload: name }]);
    if (what === "wait") await context.waitFor(name, { parse });
    if (what === "step") await context.step(name, async () => convert((await work(name, "", [])).length), { parse });
    return name;
  }

  const trace = await block(job.payload, "", []);
  return seen.length > 0 ? [...trace, { seen }] : trace;
});

if (code === "check") {
  const { findings, passed } = await worker.check();
  for (const finding of findings) console.log(JSON.stringify(finding));
  process.exitCode = passed ? 0 : 1;
} else await worker.run({ untilEmpty: true });
