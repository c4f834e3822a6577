import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { getToken } from "./token.js";

const POLL_MS = 2000;
/** Allows for a request that waits for a node which does not answer. */
const STALE_MS = 4 * POLL_MS;
/** Longer than the server needs to fail over to another node. */
const TIMEOUT_MS = 60_000;

/**
 * The latest answer survives later errors, so that a view can show it with its age.
 * @template T
 * @typedef {object} Poll
 * @property {T} [data]
 * @property {number} at when `data` arrived
 * @property {string} [url] what `data` is the answer to
 * @property {{ status: number, message: string }} [error] of the latest request; status 0: the server is gone
 */

/**
 * Requests `api/ENDPOINT` repeatedly, one request at a time. It pauses in a hidden tab, unless `inBackground` is set.
 * @template T
 * @param {string} endpoint
 * @param {Record<string, string | number | boolean>} params
 * @returns {Poll<T>}
 */
export function usePoll(endpoint, params = {}, { interval = POLL_MS, inBackground = false } = {}) {
  const url = apiUrl(endpoint, params);
  const [poll, setPoll] = useState(/** @type {Poll<T>} */ ({ at: 0 }));
  // A plain effect would start the first request only after the empty page is painted.
  useLayoutEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const update = async () => {
      if (document.hidden && !inBackground) {
        document.addEventListener("visibilitychange", update, { once: true, signal: stop.signal });
        return;
      }
      const { data, error } = await request(url, stop.signal);
      if (!stop.signal.aborted) {
        // Data for other parameters may bridge a request, but must not stand in for one that failed.
        setPoll((last) => (error ? { ...(last.url === url ? last : { at: 0 }), error } : { data, url, at: Date.now() }));
        timer = setTimeout(update, interval);
      }
    };
    update();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [url, interval, inBackground]);
  return poll;
}

/**
 * For a verdict, which must not outlive its source.
 * @template T
 * @param {Poll<T>} poll
 * @returns {Poll<T>}
 */
export function withoutOldData(poll) {
  return poll.error ? { ...poll, data: undefined } : poll;
}

/**
 * Whether the poll has data that is no longer renewed.
 * @param {Poll<unknown>} poll
 */
export function useIsStale({ data, at, error }) {
  const [overdue, setOverdue] = useState(0);
  useEffect(() => {
    // The browser delays the polls of a hidden tab.
    const timer = setTimeout(() => document.hidden || setOverdue(at), STALE_MS);
    return () => clearTimeout(timer);
  }, [at]);
  return Boolean(data && (error || overdue === at));
}

/**
 * @param {string} endpoint
 * @param {Record<string, string | number | boolean>} params
 */
export function apiUrl(endpoint, params) {
  return `api/${endpoint}?${new URLSearchParams(Object.entries(params).map(([name, value]) => [name, `${value}`]))}`;
}

/** @param {string} url */
export async function request(url, stop = new AbortController().signal) {
  try {
    const signal = AbortSignal.any([stop, AbortSignal.timeout(TIMEOUT_MS)]);
    const response = await fetch(url, { headers: { Authorization: `Bearer ${getToken()}` }, signal });
    if (response.ok) {
      return { data: await response.json() };
    }
    const isJson = response.headers.get("Content-Type") === "application/json";
    return { error: { status: response.status, message: isJson ? (await response.json()).error : await response.text() } };
  } catch {
    return { error: { status: 0, message: "The console's server does not answer. Check that `causeway ui` is still running." } };
  }
}

/**
 * The value of `read`, which may change with each `event` of the window.
 * @template T
 * @param {string} event
 * @param {() => T} read
 */
export function useWindowState(event, read) {
  const [value, setValue] = useState(read);
  useLayoutEffect(() => {
    const update = () => setValue(read);
    addEventListener(event, update);
    return () => removeEventListener(event, update);
  }, [event, read]);
  return value;
}

/** The time, updated every second. */
export function useNow() {
  const [, tick] = useState(0);
  useEffect(() => {
    const timer = setInterval(() => tick(Date.now()), 1000);
    return () => clearInterval(timer);
  }, []);
  return Date.now();
}

/** The size of the element that gets `ref`; zero before the first layout. */
export function useSize() {
  const ref = useRef(/** @type {HTMLElement | null} */ (null));
  const [size, setSize] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([{ contentRect }]) => setSize({ width: contentRect.width, height: contentRect.height }));
    if (ref.current) {
      observer.observe(ref.current);
    }
    return () => observer.disconnect();
  }, []);
  return { ref, ...size };
}

/** Keeps the keyboard's focus when a render moves the focused element, which makes the browser drop it. */
export function useKeptFocus() {
  const focused = document.activeElement;
  useLayoutEffect(() => {
    if (focused instanceof HTMLElement && document.activeElement === document.body) {
      focused.focus({ preventScroll: true });
    }
  });
}
