// The small parts that all views are made of.

import { html } from "htm/preact";
import { duration, shortKey } from "../format.js";
import { href, hrefAsLeft } from "../route.js";
import { Icon } from "./icon.js";

/** @import { Content, Tone, Unanswered } from "../types.d.ts" */

/** @param {{ title: Content, parent?: [string, string], detail?: Content, children?: Content }} props */
export function Heading({ title, parent, detail, children }) {
  return html`<div class="heading">
    <div>
      ${parent && html`<a class="back" href=${hrefAsLeft(parent[0])}>‹ ${parent[1]}</a>`}
      <h1>${title}</h1>
      ${detail && html`<p>${detail}</p>`}
    </div>
    ${children}
  </div>`;
}

/** @param {{ title: string, aside?: Content, children: Content }} props */
export function Card({ title, aside, children }) {
  return html`<section class="card" aria-label=${title}>
    <header><h2>${title}</h2>${aside}</header>
    ${children}
  </section>`;
}

/** @param {{ label: string, value: Content, children?: Content }} props */
export function Tile({ label, value, children }) {
  return html`<div class="tile" role="group" aria-label=${label}>
    <span>${label}</span><strong>${value}</strong><small>${children}</small>
  </div>`;
}

/** @param {{ tone: Tone, children: Content }} props */
export function Badge({ tone, children }) {
  return html`<span class="badge ${tone}"><${Icon} name=${tone} />${children}</span>`;
}

/** @param {{ tone: Tone, children: Content }} props */
export function Notice({ tone, children }) {
  return html`<div class="notice ${tone}" role="status"><${Icon} name=${tone} /><p>${children}</p></div>`;
}

/** @param {{ icon: string, tone?: Tone, title: string, children?: Content }} props */
export function Empty({ icon, tone = "info", title, children }) {
  return html`<div class="empty ${tone}"><${Icon} name=${icon} /><strong>${title}</strong><p>${children}</p></div>`;
}

/**
 * A message of the fleet, with its `commands` set as code, and a link to the `node` that it is about.
 * @param {{ text: string, node?: string }} props
 */
export function Prose({ text, node }) {
  const link = html`<${NodeLink} name=${node} />`;
  const quoted = (/** @type {string} */ part) => (part === node ? link : html`<code>${part}</code>`);
  const parts = text.split(/`([^`]+)`/);
  return [node && !parts.includes(node) && [link, ": "], parts.map((part, index) => (index % 2 ? quoted(part) : part))];
}

/** @param {{ name: string }} props */
export function NodeLink({ name }) {
  return html`<a class="name" href=${href("node", { name })}>${name}</a>`;
}

/** @param {{ client: { key: string, name?: string } }} props */
export function ClientLink({ client: { key, name } }) {
  return html`<a class="name" href=${href("client", { key })}>${name || html`<code>${shortKey(key)}</code>`}</a>`;
}

/** @param {{ entries: [string, Content][] }} props those without a value are left out */
export function Facts({ entries }) {
  const present = entries.filter(([, value]) => value);
  return html`<dl class="facts">${present.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;
}

/**
 * Repeats a number that stands beside it.
 * @param {{ share: number, forecast?: number, tone?: Tone }} props shares are from 0 to 1
 */
export function Bar({ share, forecast = 0, tone }) {
  const width = (/** @type {number} */ part) => ({ width: `${Math.min(1, part || 0) * 100}%` });
  return html`<span class="bar ${tone}"><i class="forecast" style=${width(forecast)} /><i style=${width(share)} /></span>`;
}

/** @param {{ label: string, options: Record<string, string>, value: string, onChange: (value: string) => void }} props */
export function Choice({ label, options, value, onChange }) {
  return html`<div class="choice" role="group" aria-label=${label}>
    ${Object.entries(options).map(
      ([key, text]) => html`<button type="button" aria-pressed=${key === value} onClick=${() => onChange(key)}>${text}</button>`,
    )}
  </div>`;
}

/**
 * Renders the data of a poll, and says if it is missing, stale or incomplete.
 * @template {{ unanswered?: Unanswered[] | object | null }} T
 * @param {{ poll: import("../hooks.js").Poll<T>, children: (data: T) => Content }} props
 */
export function Loaded({ poll: { data, at, error }, children }) {
  const reason = error && html`<${Prose} text=${error.message} />`;
  if (!data) {
    return error
      ? html`<${Empty} icon="warning" tone="warning" title="Nothing to show">${reason}<//>`
      : html`<p class="loading" role="status">Loading…</p>`;
  }
  const missing = Array.isArray(data.unanswered) ? data.unanswered.map(({ node }) => node).join(", ") : "";
  return html`
    ${error && html`<${Notice} tone="warning">Last updated ${duration(Date.now() - at)} ago: ${reason}<//>`}
    ${missing && html`<${Notice} tone="info">Incomplete: no answer from ${missing}.<//>`}
    ${children(data)}
  `;
}
