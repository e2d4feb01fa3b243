/** Masks the passwords and keys in the URLs of a text, in linear time. cqueue/text/masking.py explains the patterns. */

const PASSWORD = /(:\/\/[^/\s:"]*:)(?![0-9]+[?#])[^/\s"]+@/g;
const LONG_VALUE = /([?&][^\s=&?#]+=)[^\s&#'"<>\\]{16,}/g;

/** A text with `***` for the password of each URL, and for each value of a query that has 16 characters or more. */
export function masked(text: string): string {
  return text.replace(PASSWORD, "$1***@").replace(LONG_VALUE, "$1***");
}
