/** How the names of stored steps relate to the names in a handler's code. */
import { suffixes } from "../../step-parts.js";

const PARTS = new RegExp(`${suffixes("of_its_step")}*$`);

/** The name by which a handler knows a stored step: `parts` for `parts#gathered`, and `paid` for `paid#2`. */
export function nameInCode(name: string): string {
  return name.replace(PARTS, "");
}

/** The names by which a handler knows these stored steps, each of them once. */
export function namesInCode(names: readonly string[]): string[] {
  return [...new Set(names.map(nameInCode))];
}

/** A pattern for a step's name and its parts, in which `*` matches anything. */
export function patternOf(text: string): RegExp {
  return new RegExp(`^${text.split("*").map(RegExp.escape).join(".*")}${PARTS.source}`);
}
