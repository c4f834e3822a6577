import { html } from "htm/preact";
import { Card, ClientLink, Empty, Loaded, NodeLink, Prose } from "../components/basics.js";
import { PAGE_SIZE, Table } from "../components/table.js";
import { capitalise, count, since } from "../format.js";
import { usePoll } from "../hooks.js";

/** @import { Refusal, RefusalPage } from "../types.d.ts" */

/** @param {{ search: string, exact?: boolean, nowUs: number }} props an `exact` search is for one client's page */
export function Refusals({ search, exact = false, nowUs }) {
  /** @type {import("../hooks.js").Poll<RefusalPage>} */
  const poll = usePoll("refusals", { search, exact, limit: PAGE_SIZE });
  if (exact && !poll.data?.total) {
    return null;
  }
  /** @type {import("../components/table.js").Column<Refusal>[]} */
  const columns = [
    ["Client", (refusal) => html`<${ClientLink} client=${refusal} /><small>${refusal.remote}</small>`],
    ["Reason", ({ reason, cause }) => html`<code>${reason}</code><small><${Prose} text=${capitalise(cause)} /></small>`],
    ["Node", ({ node, network }) => html`<${NodeLink} name=${node} /><small>${network}</small>`],
    ["Attempts", ({ attempts }) => count(attempts), "number wide"],
    ["Latest", ({ last_us }) => `${since(last_us, nowUs)} ago`, "number wide"],
  ];
  const rowKey = (/** @type {Refusal} */ { key, node }) => `${key} ${node}`;
  return html`<${Card} title="Refused logins">
    <${Loaded} poll=${poll}>
      ${(/** @type {RefusalPage} */ { refusals, total }) => [
        total > 0
          ? html`<${Table} label="Refusals" columns=${columns} rows=${refusals} rowKey=${rowKey} />`
          : html`<${Empty} icon="laptop" title=${search ? "No refused client matches" : "None in the last hour"} />`,
        exact && html`<footer><code>${search}</code></footer>`,
        total > refusals.length && html`<footer>${refusals.length} of ${count(total)}. Search to find the others.</footer>`,
      ]}
    <//>
  <//>`;
}
