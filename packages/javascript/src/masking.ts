/** Masks the usual secrets of errors and log lines, in linear time. cqueue/text/masking.py explains the patterns. */

const SECRET_NAME =
  "(?:pass(?:word|wd|phrase)?|pwd|secret|token|auth|sig|signature|credentials?" +
  "|(?:api|app|access|account|auth|private|secret|subscription)[_-]?key)";

const USER_AND_PASSWORD = /(:\/\/)[^/\s:"]*:(?![0-9]+[/?#])(?:[^/\s"]*|[^\s":@]+)(?=@)/g;
const USER = /(:\/\/)[^/\s:"@?#]+(?=@)/g;

const LONG_VALUE = /([?&][^\s=&?#]+=)[^\s&#'"<>\\]{16,}/g;
const NAMED_VALUE = new RegExp(
  String.raw`([?&#](?:amp;)?[\w.[%-]{0,40}${SECRET_NAME}(?:\]|%5D)?=)[^\s&#'"<>\\]+`,
  "gi",
);
const NAMED_PROPERTY = new RegExp(
  String.raw`(; ?[\w.-]{0,40}${SECRET_NAME}=)(?:\{[^{}\n]*\}|'[^'\n]*'(?=;)|"[^"\n]*"(?=;)|[^\s;'"\\]+)`,
  "gi",
);
const KEYWORD_PASSWORD = /(=[^\s=,]+ password=)(?:'[^'\n]*'|[^\s'"\\]+)/g;
const PASSWORD_VARIABLE = /(PASSWORD=)(?:'[^'\n]*'|"[^"\n]*"|[^\s'"\\]+)/g;

const INPUT = /(, input_value=)(?!(?:'[^']{0,7}'|[^'{[(]{1,7}), input_type=)[\s\S]{1,200}?(?=, input_type=)/g;
const NAMED_INPUT = new RegExp(
  String.raw`(${SECRET_NAME}\n[^\n]{1,300}, input_value=)[^\n]{1,9}(?=, input_type=)`,
  "gi",
);

const PATH = /(:\/\/[^/\s'"<>?#]+|(?:url:|\)':|GET|HEAD|POST|PUT|PATCH|DELETE) )(\/[^\s?#'"<>\\]*)/g;
const WORD = /[\w-]{16,}/g;
const PREFIXED_ID = /^(?:[a-z]{2,8}[_-]|[A-Z]{2}[0-9a-f]{32}$)/;
const UNBROKEN = /[A-Za-z0-9]{16,}/g;
const READABLE = /[A-Z][a-z]{2,}|[a-z]{3,}|[A-Z]{3,}(?![a-z])|[0-9]{2,}|[_-]/g;

/** A text with `***` in the place of each secret that the patterns find. Masking it again changes nothing. */
export function masked(text: string): string {
  let shown = text;
  if (shown.includes("@")) shown = hidden(shown, USER_AND_PASSWORD, USER);
  if (shown.includes("=")) shown = hidden(shown, LONG_VALUE, NAMED_VALUE, NAMED_PROPERTY, KEYWORD_PASSWORD);
  if (shown.includes("PASSWORD=")) shown = hidden(shown, PASSWORD_VARIABLE);
  if (shown.includes(", input_value=")) shown = hidden(shown, INPUT, NAMED_INPUT);
  return shown.replace(PATH, (_, start: string, path: string) => start + withoutKeys(path));
}

/** Replaces what follows the first group of each match. */
function hidden(text: string, ...patterns: RegExp[]): string {
  return patterns.reduce((shown, pattern) => shown.replace(pattern, "$1***"), text);
}

function withoutKeys(path: string): string {
  return path.replace(WORD, (word) => (isRandom(word) ? "***" : word));
}

function isRandom(word: string): boolean {
  if (!hasBothCases(word) || PREFIXED_ID.test(word)) return false;
  if (word.match(UNBROKEN)?.some((part) => hasBothCases(part) && /[0-9]/.test(part))) return true;
  return word.replace(READABLE, "").length * 3 > word.length;
}

function hasBothCases(word: string): boolean {
  return word !== word.toLowerCase() && word !== word.toUpperCase();
}
