/**
 * Finds out whether a task clearly fails more, or runs longer, than in the periods before.
 *
 * Each period is tried as the start of a change, and the clearest start wins. So many tries find a small difference in
 * any task, and therefore the thresholds are strict. A change that is over does not count.
 */

/** So many jobs must lie before a change, and after it. */
const BEFORE_MIN = 20;
const AFTER_MIN = 10;
const SHARE_RATIO_MIN = 2;
const SHARE_RISE_MIN = 0.03;
/** In standard deviations. With five, chance still marked about one of a thousand tasks. */
const CLARITY_MIN = 6;
const SLOWER_RATIO_MIN = 1.5;
const SLOWER_SECONDS_MIN = 0.05;
/** How many periods with jobs it takes to know how much a run time varies anyway. */
const PERIODS_MIN = 6;
/** The least spread that is assumed for the logarithms of single run times. */
const SPREAD_MIN = 0.5;

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const weightOf = (periods) => sum(periods.map(({ weight }) => weight));
const meanOf = (periods) => sum(periods.map(({ weight, value }) => weight * value)) / weightOf(periods);

/** [{kind, at, before, after}]. kind: "failing", with shares, or "slower", with seconds. at: the first bucket. */
export function changesOf({ trend }) {
  if (!trend) return [];
  return [failing(trend), slower(trend)].filter(Boolean);
}

/** Each job counts once, at its first failure. */
function failing({ concluded, failed_jobs: failed }) {
  if (!failed.some(Boolean)) return null;
  const periods = failed.map((count, at) => {
    const weight = count + concluded[at];
    return { at, weight, value: count / weight };
  });
  // The logarithm of the likelihood of these outcomes, if all jobs fail with the same chance.
  const likelihood = ({ weight, mean }) => weight * (mean * Math.log(mean || 1) + (1 - mean) * Math.log(1 - mean || 1));
  const rise = clearestRise(periods, (before, after, all) =>
    Math.sqrt(2 * (likelihood(before) + likelihood(after) - likelihood(all))),
  );
  const isLarge = rise && rise.after >= Math.max(SHARE_RATIO_MIN * rise.before, rise.before + SHARE_RISE_MIN);
  return isLarge && { kind: "failing", ...rise };
}

function slower({ concluded, total_run_seconds: seconds }) {
  const periods = seconds.map((median, at) => ({ at, weight: concluded[at], value: Math.log(median || 0.001) }));
  const count = periods.filter(({ weight }) => weight > 0).length;
  if (count < PERIODS_MIN) return null;
  const rise = clearestRise(periods, (before, after) => {
    const spread = Math.max(SPREAD_MIN, Math.sqrt((before.squares + after.squares) / (count - 2)));
    return (after.mean - before.mean) / (spread * Math.sqrt(1 / before.weight + 1 / after.weight));
  });
  if (!rise) return null;
  const [before, after] = [rise.before, rise.after].map(Math.exp);
  const isLarge = after >= Math.max(SLOWER_RATIO_MIN * before, before + SLOWER_SECONDS_MIN);
  return isLarge && { kind: "slower", at: rise.at, before, after };
}

/** The clearest rise of the periods' values that still lasts: {at, before, after}. clarityOf: gets three `partOf`. */
function clearestRise(allPeriods, clarityOf) {
  const periods = allPeriods.filter(({ weight }) => weight > 0);
  const totals = runningTotals(periods);
  const all = partOf(totals, 0, periods.length);
  let best = { clarity: CLARITY_MIN };
  for (const [split, { at }] of periods.entries()) {
    const [before, after] = [partOf(totals, 0, split), partOf(totals, split, periods.length)];
    if (before.weight < BEFORE_MIN || after.weight < AFTER_MIN || after.mean <= before.mean) continue;
    const clarity = clarityOf(before, after, all);
    if (clarity > best.clarity) best = { clarity, at, before: before.mean, after: after.mean };
  }
  if (best.at === undefined) return null;
  const { at, before, after } = best;
  const latest = periods.slice(totals.findLastIndex(({ weight }) => all.weight - weight >= AFTER_MIN));
  return meanOf(latest) >= (before + after) / 2 ? { at, before, after } : null;
}

/** The weighted sums of the first 0, 1, 2 … periods. With them, each try takes the same short time. */
function runningTotals(periods) {
  const totals = [{ weight: 0, values: 0, squares: 0 }];
  for (const { weight, value } of periods) {
    const last = totals.at(-1);
    totals.push({
      weight: last.weight + weight,
      values: last.values + weight * value,
      squares: last.squares + weight * value ** 2,
    });
  }
  return totals;
}

/** Of the periods from `first` to before `end`: their weight, their mean, and their squared distances from it. */
function partOf(totals, first, end) {
  const weight = totals[end].weight - totals[first].weight;
  const values = totals[end].values - totals[first].values;
  const squares = totals[end].squares - totals[first].squares;
  const mean = Math.round((1e9 * values) / weight) / 1e9; // Rounding errors must not take a share beyond 0 or 1.
  return { weight, mean, squares: Math.max(0, squares - values * mean) };
}
