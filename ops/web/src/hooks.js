import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { getToken } from "./token.js";

export const POLL_MS = 2000;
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
 * Requests `api/ENDPOINT` repeatedly while the tab is visible, one request at a time.
 * @template T
 * @param {string} endpoint
 * @param {Record<string, string | number | boolean>} params
 * @returns {Poll<T>}
 */
export function usePoll(endpoint, params = {}, interval = POLL_MS) {
  const url = `api/${endpoint}?${new URLSearchParams(Object.entries(params).map(([name, value]) => [name, `${value}`]))}`;
  const [poll, setPoll] = useState(/** @type {Poll<T>} */ ({ at: 0 }));
  // A plain effect would start the first request only after the empty page is painted.
  useLayoutEffect(() => {
    const stop = new AbortController();
    let timer = 0;
    const update = async () => {
      if (document.hidden) {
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
  }, [url, interval]);
  return poll;
}

/**
 * @param {string} url
 * @param {AbortSignal} stop
 */
async function request(url, stop) {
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
