/** The setting `heartbeatFile`: a file whose modification time tells a platform's probe that the event loop runs. */
import { appendFileSync, utimesSync } from "node:fs";
import { resolve } from "node:path";
import { clearInterval, setInterval } from "./clock.js";

const BEAT_MS = 1_000;

/** Touch the file now and every second, until the returned function is called. Throws if the file cannot be written. */
export function startHeartbeat(file: string): () => void {
  const path = resolve(file);
  touch(path);
  const timer = setInterval(() => {
    try {
      touch(path);
    } catch {
      // An error stops no job, and shows as a failing probe.
    }
  }, BEAT_MS);
  return () => clearInterval(timer);
}

function touch(path: string): void {
  appendFileSync(path, "");
  utimesSync(path, new Date(), new Date());
}
