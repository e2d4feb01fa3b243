/** Masks the passwords and keys in the URLs of a text, in linear time. cqueue/text/masking.py explains the patterns. */

const PASSWORD = /(:\/\/[^/\s:"]*:)(?![0-9]+[/?#])(?:[^/\s"]+|[^\s":@]+)@/g;
const LONG_USER = /(:\/\/)[^/\s:"@?#]{16,}(?=:?@)/g;
const LONG_VALUE = /([?&][^\s=&?#]+=)[^\s&#'"<>\\]{16,}/g;

/** A text with `***` for each URL's password, and for each query value or sole user name of 16 characters or more. */
export function masked(text: string): string {
  return text.replace(PASSWORD, "$1***@").replace(LONG_USER, "$1***").replace(LONG_VALUE, "$1***");
}
