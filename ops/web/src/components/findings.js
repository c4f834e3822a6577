import { html } from "htm/preact";
import { toneOf } from "../fleet.js";
import { capitalise } from "../format.js";
import { Badge, Prose } from "./basics.js";

/**
 * Health checks that do not pass. Those with the same code share their cause and remedy.
 * @param {{ findings: import("../types.d.ts").Finding[] }} props
 */
export function Findings({ findings }) {
  const groups = Map.groupBy(findings, ({ severity, code }) => `${severity} ${code}`);
  return html`<ul class="findings">
    ${[...groups].map(([key, group]) => {
      const [{ severity, code, cause, remedy }] = group;
      return html`<li key=${key}>
        <div><${Badge} tone=${toneOf(severity)}>${capitalise(severity)}<//> <code>${code}</code></div>
        ${group.map(({ node, message }) => html`<p><${Prose} text=${capitalise(message)} node=${node} /></p>`)}
        <dl>
          <dt>Cause</dt><dd><${Prose} text=${capitalise(cause)} /></dd>
          <dt>Remedy</dt><dd><${Prose} text=${capitalise(remedy)} /></dd>
        </dl>
      </li>`;
    })}
  </ul>`;
}
