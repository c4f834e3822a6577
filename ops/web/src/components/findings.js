import { html } from "htm/preact";
import { toneOf } from "../fleet.js";
import { capitalise } from "../format.js";
import { Badge, NodeLink, Prose } from "./basics.js";

/**
 * Health checks that do not pass. A message has its own remedy, so the general advice for its code is folded away.
 * @param {{ findings: import("../types.d.ts").Finding[] }} props
 */
export function Findings({ findings }) {
  const groups = Map.groupBy(findings, ({ severity, code }) => `${severity} ${code}`);
  return html`<ul class="findings">
    ${[...groups].map(([key, group]) => {
      const [{ severity, code, cause, remedy }] = group;
      return html`<li key=${key}>
        <div><${Badge} tone=${toneOf(severity)}>${capitalise(severity)}<//> <code>${code}</code></div>
        ${[...Map.groupBy(group, withoutNode)].map(([text, same]) =>
          same.length > 1
            ? html`<p>
              ${same.map(({ node }, index) => [index > 0 && ", ", html`<${NodeLink} name=${node} />`])}: <${Prose} text=${text} />
            </p>`
            : html`<p><${Prose} text=${capitalise(same[0].message)} node=${same[0].node} /></p>`,
        )}
        <details>
          <summary>About this check</summary>
          <dl>
            <dt>Cause</dt><dd><${Prose} text=${capitalise(cause)} /></dd>
            <dt>Remedy</dt><dd><${Prose} text=${capitalise(remedy)} /></dd>
          </dl>
        </details>
      </li>`;
    })}
  </ul>`;
}

/**
 * What several nodes report alike is shown once.
 * @param {import("../types.d.ts").Finding} finding
 */
function withoutNode({ node, message }) {
  return message.replace(`node \`${node}\`: `, "");
}
