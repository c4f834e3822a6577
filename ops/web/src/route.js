// All state worth a link is in the URL's fragment: #/VIEW?NAME=VALUE.

import { saveScroll } from "./scroll.js";

/** @typedef {Record<string, string | number | null | undefined>} Params */

/** @param {Params} params empty ones are left out */
function query(params) {
  const text = new URLSearchParams(Object.entries(params).flatMap(([name, value]) => (value ? [[name, `${value}`]] : [])));
  return text.size > 0 ? `?${text}` : "";
}

/**
 * @param {string} view
 * @param {Params} params
 */
export function href(view, params = {}) {
  return `#/${view}${query(params)}`;
}

/** @type {Map<string, string>} */
const visited = new Map();
addEventListener("hashchange", ({ oldURL }) => {
  const { hash } = new URL(oldURL);
  visited.set(hash.split("?")[0], hash);
});

/**
 * Leads back to `view` as it was left, with its search and page.
 * @param {string} view
 */
export function hrefAsLeft(view) {
  return visited.get(href(view)) ?? href(view);
}

export function currentRoute() {
  const [, view, params] = /^#?\/?([^?]*)(.*)$/.exec(location.hash) ?? [];
  return { view, params: new URLSearchParams(params) };
}

/**
 * Changes some parameters of the current view, without a new history entry.
 * @param {Params} changes
 */
export function setParams(changes) {
  const { view, params } = currentRoute();
  location.replace(href(view, { ...Object.fromEntries(params), ...changes }));
  saveScroll();
}

/**
 * The `page` parameter, counted from 0.
 * @param {URLSearchParams} params
 */
export function pageOf(params) {
  return Math.max(0, Number.parseInt(params.get("page") ?? "", 10) || 0);
}
