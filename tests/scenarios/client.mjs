// Does with the client for Node.js what client.py does with that for Python.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client, CqueueError, Dead, Retry, Worker } from "cqueue-client";

const camel = (name) => name.replace(/_s$/, "_seconds").replaceAll(/_(\w)/g, (_, letter) => letter.toUpperCase());
const camelKeys = (fields) => Object.fromEntries(Object.entries(fields).map(([name, value]) => [camel(name), value]));
const plain = (value) =>
  Array.isArray(value) ? value.map(plain) : value?.payloadJson ? { ...value, payload_json: value.payloadJson } : value;

async function call(nodes, settings) {
  const known = {};
  const resolve = (value) =>
    Array.isArray(value) ? value.map(resolve) : /^\$/.test(value) ? known[value.slice(1)] : value;
  const client = new Client(nodes, camelKeys(settings));
  for await (const line of createInterface(process.stdin)) {
    const [name, given, target] = JSON.parse(line);
    let outcome;
    try {
      known[target] = await client[camel(name)](...resolve(given));
      outcome = { result: plain(known[target]) ?? null };
    } catch (error) {
      if (!(error instanceof CqueueError)) throw error;
      outcome = { error: error.name, code: error.code };
    }
    console.log(JSON.stringify(outcome));
  }
}

const actions = {
  pause: (seconds) => sleep(seconds * 1000),
  block: (seconds) => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, seconds * 1000),
  wait_for_stop: async (_, job, context) => {
    if (!context.signal.aborted) await new Promise((stop) => context.signal.addEventListener("abort", stop));
    console.log(context.reason);
    context.check();
  },
  say: (text) => console.log(text),
  log: (text, job, context) => context.log(text),
  progress: (values, job, context) => context.progress(...values),
  step: ([name, value], job, context) => context.step(name, () => (context.log(name), value)),
  sleep: ([name, seconds], job, context) => context.sleep(name, { seconds }),
  wait_for: ([name, timeoutSeconds], job, context) => context.waitFor(name, { timeoutSeconds }),
  parents: async (_, job, context) => (await context.parents()).map(({ result }) => result),
  echo: (_, job) => job.payload,
  return: (value) => value,
  retry: (error) => Promise.reject(new Retry(error, { inSeconds: 0 })),
  dead: (error) => Promise.reject(new Dead(error)),
  throw: (error, job) => (job.attempt === 1 ? Promise.reject(new TypeError(error)) : undefined),
};

async function work(nodes, settings, types) {
  const { untilEmpty, ...others } = camelKeys(settings);
  const worker = new Worker(nodes, others);
  for (const [type, steps] of Object.entries(types)) {
    worker.job(type, async (job, context) => {
      let result;
      for (const [[action, value]] of steps.map(Object.entries)) result = await actions[action](value, job, context);
      return result;
    });
  }
  await worker.run({ untilEmpty });
}

const [mode, nodes, ...settings] = process.argv.slice(2);
await { call, work }[mode](nodes, ...settings.map((text) => JSON.parse(text)));
