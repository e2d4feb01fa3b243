/** Counts the chunks of each lease, so that a replay gives each its earlier position, as in chunk_positions.py. */

/** At least so many leases that have written last are remembered. Another lease counts from 0 again. */
const LEASES_MAX = 10_000;

/** The number of chunks by step, before and after the last report. */
type Counts = { report: unknown; before: Map<string, number>; after: Map<string, number> };

export class ChunkPositions {
  #newer = new Map<string, Counts>();
  #older = new Map<string, Counts>();

  /** The counts before a report, to which the caller adds. report: the number or key that a repetition has, too. */
  begin(lease: string, report: unknown): Map<string, number> {
    const last = this.#newer.get(lease) ?? this.#older.get(lease);
    const isRepeated = report !== undefined && report === last?.report;
    const before = new Map(isRepeated ? last?.before : last?.after);
    if (this.#newer.size >= LEASES_MAX) [this.#newer, this.#older] = [new Map(), this.#newer];
    const after = new Map(before);
    this.#newer.set(lease, { report, before, after });
    return after;
  }
}
