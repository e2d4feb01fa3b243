// Made by `make contract` from cqueue/step_parts.py, which explains each suffix and each treatment.
// biome-ignore-all format: generated

export const ERASED = "#erased";
export const ERRORS = "#errors";
export const GATHERED = "#gathered";
export const HANDLED = "#handled";
export const KEPT = "#kept";
export const LENGTH = "#of-";
export const PATCHED = "#patched";
export const TIMEOUT = "#timeout";
export const UNSENT = "#unsent";

const SUFFIXES = {
  "hidden": "(?:#gathered|#handled|#of-[0-9]+)",
  "no_row": "(?:#erased|#errors|#gathered|#handled|#of-[0-9]+|#timeout|#unsent)",
  "no_undo": "(?:#erased|#handled|#kept(?:#[0-9]+)?|#patched|#unsent)",
  "not_repeated": "(?:#errors|#gathered|#handled|#of-[0-9]+|#patched)",
  "of_its_step": "(?:#errors|#gathered|#of-[0-9]+|#timeout|#[0-9]+)",
  "skippable": "(?:#erased|#handled|#unsent)",
  "unplaced": "(?:#handled|#of-[0-9]+)"
};

/** The source of a regular expression, in one group, that matches any one suffix with this treatment. */
export function suffixes(treatment) {
  return SUFFIXES[treatment];
}

/** A pattern that finds a suffix with this treatment at the end of a step's name. */
export function atEnd(treatment) {
  return new RegExp(`${suffixes(treatment)}$`);
}
