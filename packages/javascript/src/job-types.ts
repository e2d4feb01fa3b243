/** The types that follow from a program's declaration of its jobs. This module has no code. */
import type { EnqueueBody, EnqueuedAnswer, Json } from "./api.js";

/**
 * What a declaration of jobs has to be: for each type of job, its payload and its result. Give it to both
 * `Client<Jobs>` and `Worker<Jobs>`:
 *
 *     interface Jobs {
 *       "email.send": { payload: { to: string }; result: { sent: boolean } };
 *     }
 */
export type JobTypes<Jobs> = { [Type in keyof Jobs]: { payload?: unknown; result?: unknown } };

/** The default of `Jobs`: any type, with any payload and result. */
export type Undeclared = any;

/** `Then` for a program that declares its jobs, and `Else` for one that does not. */
export type IfDeclared<Jobs, Then, Else> = 0 extends 1 & Jobs ? Else : Then;

export type TypeOf<Jobs> = keyof Jobs & string;
export type PayloadOf<Jobs, Type extends keyof Jobs> = Member<Jobs, Type, "payload", null | undefined>;
export type ResultOf<Jobs, Type extends keyof Jobs> = Member<Jobs, Type, "result", void>;

type Member<Jobs, Type extends keyof Jobs, Name extends string, Missing> = IfDeclared<
  Jobs,
  Type extends unknown ? (Name extends keyof Jobs[Type] ? Jobs[Type][Name] : Missing) : never,
  Json
>;

/** A job to add: one of the declared types, with the payload of that type. */
export type NewJob<Jobs = Undeclared> = IfDeclared<
  Jobs,
  {
    [Type in TypeOf<Jobs>]: Omit<EnqueueBody, "type" | "payload"> & { type: Type } & WithPayload<PayloadOf<Jobs, Type>>;
  }[TypeOf<Jobs>],
  EnqueueBody
>;

type WithPayload<Payload> = undefined extends Payload ? { payload?: Payload } : { payload: Payload };

/** What `enqueue` returns. `client.result` takes the type of the result from it. */
export interface Enqueued<Result = Json> extends EnqueuedAnswer {
  /** Exists only for the type checker. */
  readonly "~result"?: Result;
}

/** A value after it was stored as JSON: a `Date` is a string, `undefined` is `null`, and methods are gone. */
export type AsJson<Value> = unknown extends Value
  ? Value
  : Value extends string | number | boolean | null
    ? Value
    : Value extends undefined | void | symbol | Function
      ? null
      : Value extends bigint
        ? number
        : Value extends { toJSON(): infer Converted }
          ? AsJson<Converted>
          : Value extends ReadonlyMap<unknown, unknown> | ReadonlySet<unknown>
            ? Record<string, never>
            : Value extends readonly unknown[]
              ? ArrayAsJson<Value>
              : { [Name in keyof Value as KeptName<Name, Value[Name]>]: PropertyAsJson<Value[Name]> };

/** The first branch is for arrays, whose types may be recursive, and the second for tuples. */
type ArrayAsJson<Items extends readonly unknown[]> = Items[number][] extends Items
  ? AsJson<Items[number]>[]
  : { [At in keyof Items]: AsJson<Items[At]> };
type KeptName<Name, Value> = 0 extends 1 & Value ? Name : [Value] extends [Function] ? never : Exclude<Name, symbol>;
type PropertyAsJson<Value> = unknown extends Value ? Value : Value extends undefined ? undefined : AsJson<Value>;
