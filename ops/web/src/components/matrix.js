import { html } from "htm/preact";
import { useMemo, useState } from "preact/hooks";
import { failedProbeTone } from "../fleet.js";
import { latency } from "../format.js";

/** @import { Node } from "../types.d.ts" */
/** @typedef {"links" | "probes"} Source */

/** With more nodes, cells are too small for numbers. */
const NUMBERS_UP_TO = 16;
/** The upper bounds of the shades, in milliseconds. */
const SHADES = [1, 10, 50, 150];
const MOVES = new Map([
  ["ArrowUp", [-1, 0]],
  ["ArrowDown", [1, 0]],
  ["ArrowLeft", [0, -1]],
  ["ArrowRight", [0, 1]],
  ["PageUp", [-10, 0]],
  ["PageDown", [10, 0]],
  ["Home", [0, -Infinity]],
  ["End", [0, Infinity]],
]);

/**
 * What `from` reports about `to`.
 * @param {Node} from
 * @param {Node} to
 * @param {Source} source
 */
function describe(from, to, source) {
  const result = from.stats?.[source].find(({ node_id }) => node_id === to.id);
  const fault =
    result && ("up" in result ? !result.up && (result.error || "down") : result.code && `${result.code}: ${result.detail}`);
  if (from === to) {
    return { style: "self", sign: "", text: "the same node" };
  }
  if ((!result || fault) && [from.state, to.state].includes("maintenance")) {
    return { style: "maintenance", sign: "‖", text: "in maintenance" };
  }
  if (!result) {
    return { style: "unknown", sign: "·", text: from.stats ? "not measured" : `${from.name} does not answer` };
  }
  if (fault) {
    const style = source === "probes" ? failedProbeTone(to) : "failure";
    return { style, sign: style === "warning" ? "!" : "×", text: fault };
  }
  const ms = result.rtt_us / 1000;
  const style = `shade-${SHADES.filter((bound) => ms >= bound).length}`;
  return ms > 0
    ? { style, number: ms.toFixed(ms < 10 ? 1 : 0), text: latency(result.rtt_us) }
    : { style, number: "up", text: "up" };
}

/**
 * Reachability and RTT between all nodes. It is one tab stop, and arrow keys move within it.
 * @param {{ nodes: Node[], source: Source }} props
 */
export function Matrix({ nodes, source }) {
  const [active, setActive] = useState(/** @type {number[]} */ ([]));
  const dense = nodes.length > NUMBERS_UP_TO;

  // Thousands of cells must not be compared at each move of the pointer.
  const body = useMemo(
    () =>
      nodes.map(
        (from, row) => html`<tr key=${from.id}>
          <th scope="row">${from.name}</th>
          ${nodes.map((to, column) => {
            const { style, sign, number, text } = describe(from, to, source);
            const shown = dense ? undefined : number;
            return html`<td class=${style} tabindex=${row === 0 && column === 1 ? 0 : -1} aria-label=${shown ? null : text}>
              ${shown ?? sign}
            </td>`;
          })}
        </tr>`,
      ),
    [nodes, source, dense],
  );

  /** @param {Event} event */
  const point = ({ target }) => {
    if (target instanceof HTMLTableCellElement && target.parentElement instanceof HTMLTableRowElement) {
      setActive([target.parentElement.rowIndex - 1, target.cellIndex - 1]);
    }
  };
  /** @param {KeyboardEvent & { currentTarget: HTMLTableElement, target: HTMLTableCellElement }} event */
  const move = (event) => {
    const [step, cell] = [MOVES.get(event.key), event.target];
    if (step && cell.parentElement instanceof HTMLTableRowElement) {
      event.preventDefault();
      const clamp = (/** @type {number} */ index) => Math.max(1, Math.min(nodes.length, index));
      const next = event.currentTarget.rows[clamp(cell.parentElement.rowIndex + step[0])].cells[clamp(cell.cellIndex + step[1])];
      event.currentTarget.querySelector("[tabindex='0']")?.setAttribute("tabindex", "-1");
      next.tabIndex = 0;
      next.focus();
    }
  };

  const [from, to] = active.map((index) => nodes[index]);
  return html`
    <p class="readout" role="status">
      ${
        from && to
          ? html`<b>${from.name} → ${to.name}</b>: ${describe(from, to, source).text}`
          : "RTT in milliseconds, from each row to each column. Select a cell for details."
      }
    </p>
    <div class="scroll">
      <table class="matrix ${dense ? "dense" : ""}" role="grid" aria-label="RTT between nodes in milliseconds"
        onPointerOver=${point} onFocusIn=${point} onKeyDown=${move}>
        <thead><tr><td />${nodes.map((node) => html`<th scope="col"><span>${node.name}</span></th>`)}</tr></thead>
        <tbody>${body}</tbody>
      </table>
    </div>
    <footer class="key">
      ${SHADES.map((bound, index) => html`<span><i class="shade-${index}" />${`< ${bound} ms`}</span>`)}
      <span><i class="shade-${SHADES.length}" />slower</span>
      <span><i class="failure">×</i>failed</span>
      ${source === "probes" && html`<span><i class="warning">!</i>warning</span>`}
      <span><i class="maintenance">‖</i>maintenance</span>
      <span><i class="unknown">·</i>unknown</span>
    </footer>
  `;
}
