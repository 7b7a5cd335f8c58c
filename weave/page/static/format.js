// Formats and orders numbers and names.

const UNITS = ["B", "kB", "MB", "GB", "TB"];
const MAX_SORT_KEYS = 50_000;
/** @type {Map<string, string>} */
const sortKeys = new Map();

/** @param {number | null} bytes */
export function size(bytes) {
  if (bytes === null) return "–";
  const unit = Math.min(UNITS.length - 1, Math.floor(Math.log10(Math.max(bytes, 1)) / 3));
  const value = bytes / 1000 ** unit;
  return `${value.toFixed(unit && value < 10 ? 1 : 0)} ${UNITS[unit]}`;
}

/** @param {number} seconds */
export function age(seconds) {
  return seconds >= 60 ? `${Math.round(seconds / 60)} min ago` : `${Math.round(seconds)} s ago`;
}

/** Format a Unix time in the browser's time zone, with the date unless it is today. @param {number} seconds */
export function moment(seconds) {
  const time = new Date(seconds * 1000);
  const isToday = time.toDateString() === new Date().toDateString();
  return time.toLocaleString([], { dateStyle: isToday ? undefined : "medium", timeStyle: "short" });
}

/** @param {number} count */
export function number(count) {
  return String(count).replace(/\B(?=(\d{3})+$)/g, ",");
}

/** @param {number} count @param {string} noun */
export function plural(count, noun) {
  return `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/**
 * Return a string that sorts naturally: web-2 before web-10. Comparing such strings is much faster than a collator.
 * @param {string} text
 */
export function sortKey(text) {
  let key = sortKeys.get(text);
  if (key === undefined) {
    if (sortKeys.size >= MAX_SORT_KEYS) sortKeys.clear();
    key = text.toLowerCase().replace(/\d+/g, (digits) => digits.padStart(6, "0"));
    sortKeys.set(text, key);
  }
  return key;
}

/** @param {string | number} a @param {string | number} b */
export function compare(a, b) {
  if (a === b) return 0;
  return a < b ? -1 : 1;
}

/** Return the items in the natural order of their names. @template T @param {Iterable<T>} items @param {(item: T) => string} name */
export function byName(items, name) {
  return [...items].sort((a, b) => compare(sortKey(name(a)), sortKey(name(b))));
}

/** List the ports of a service with the protocol first, as in tcp/80:8080. @param {string[]} ports */
export function portList(ports) {
  return ports.map((port) => port.split("/").reverse().join("/")).join(", ");
}
