import { html } from "htm/preact";
import { count } from "../format.js";
import { useKeptFocus } from "../hooks.js";
import { setParams } from "../route.js";

/**
 * A title, the content for a row, and classes: `number` aligns right, and `wide` is hidden on phones.
 * @template T
 * @typedef {[string, (row: T) => import("../types.d.ts").Content, string?]} Column
 */

export const PAGE_SIZE = 25;

/**
 * @template T
 * @param {{ label: string, columns: Column<T>[], rows: T[], rowKey?: (row: T) => string, limited?: boolean }} props a
 *   `limited` table scrolls, and leaves room for what follows it
 */
export function Table({ label, columns, rows, rowKey, limited }) {
  useKeptFocus();
  return html`<div class="scroll ${limited ? "limited" : ""}" role="group" aria-label=${label} tabindex="0">
    <table class="rows">
      <thead><tr>${columns.map(([title, , style]) => html`<th scope="col" class=${style}>${title}</th>`)}</tr></thead>
      <tbody>
        ${rows.map(
          (row) => html`<tr key=${rowKey?.(row)}>
            ${columns.map(([, cell, style]) => html`<td class=${style}>${cell(row)}</td>`)}
          </tr>`,
        )}
      </tbody>
    </table>
  </div>`;
}

/** @param {{ page: number, total: number, reachable?: number }} props only the first `reachable` rows can be requested */
export function Pager({ page, total, reachable = total }) {
  const last = Math.max(0, Math.ceil(Math.min(total, reachable) / PAGE_SIZE) - 1);
  if (last === 0 && page === 0) {
    return null;
  }
  // A disabled button would lose the keyboard's focus.
  const button = (/** @type {string} */ text, /** @type {number} */ to) =>
    html`<button type="button" aria-disabled=${to === page} onClick=${() => setParams({ page: to })}>${text}</button>`;
  const [first, end] = [page * PAGE_SIZE + 1, (page + 1) * PAGE_SIZE].map((row) => count(Math.min(row, total)));
  return html`<footer class="pager">
    <span>${first}–${end} of ${count(total)}${page === last && total > reachable && ". Search to find the others."}</span>
    ${button("Previous", Math.max(0, Math.min(page - 1, last)))} ${button("Next", Math.max(page, Math.min(page + 1, last)))}
  </footer>`;
}
