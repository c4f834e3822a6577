// Numbers and times as text, in the units of the command line.

/** Stands for a value that is not known. */
export const NONE = "–";

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });
const threeDigits = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const count = whole.format;
export const compact = short.format;
export const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" }).format;
export const date = new Intl.DateTimeFormat("en", { dateStyle: "medium" }).format;

/**
 * @param {number} amount
 * @param {string} noun
 */
export function plural(amount, noun) {
  return `${count(amount)} ${noun}${amount === 1 ? "" : "s"}`;
}

/** @param {number} amount */
export function bytes(amount) {
  const rounded = Number(Math.round(amount).toPrecision(3));
  const unit = Math.floor(Math.log10(Math.max(1, rounded)) / 3);
  return `${threeDigits.format(rounded / 1000 ** unit)} ${["B", "kB", "MB", "GB", "TB", "PB", "EB"][unit]}`;
}

/** @param {number} bytesPerSecond */
export function rate(bytesPerSecond) {
  return `${bytes(bytesPerSecond)}/s`;
}

/** @param {number} us */
export function latency(us) {
  return us < 1000 ? `${Math.round(us)} µs` : `${threeDigits.format(us / 1000)} ms`;
}

/** @param {number | undefined} us 0 if it has not been measured */
export function rtt(us) {
  return us ? latency(us) : NONE;
}

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const [minutes, hours, days] = [60, 3600, 86_400].map((unit) => Math.floor(seconds / unit));
  if (days > 0) {
    return days < 10 ? `${days} d ${hours % 24} h` : `${count(days)} d`;
  }
  if (hours > 0) {
    return `${hours} h ${minutes % 60} min`;
  }
  return minutes > 0 ? `${minutes} min` : `${seconds} s`;
}

/**
 * @param {number} thenUs
 * @param {number} nowUs
 */
export function since(thenUs, nowUs) {
  return duration((nowUs - thenUs) / 1000);
}

/** @param {string} key */
export function shortKey(key) {
  return key.replace(/^nodekey:(.{10}).*/, "$1…");
}

/** @param {string} text */
export function capitalise(text) {
  // A leading name, such as fra-1, keeps its case.
  return text.replace(/^[a-z](?=[a-z']*(?:[ ,:]|$))/, (letter) => letter.toUpperCase());
}
