import { html } from "htm/preact";
import { useState } from "preact/hooks";
import { Badge, Bar, Card, Choice, Empty, Heading, Loaded, NodeLink } from "../components/basics.js";
import { PAGE_SIZE, Pager, Table } from "../components/table.js";
import { toneOf } from "../fleet.js";
import { bytes, capitalise, NONE, shortKey } from "../format.js";
import { apiUrl, request, usePoll } from "../hooks.js";
import { pageOf, setParams } from "../route.js";
import { owner } from "./clients.js";

/** @import { Budget, Usage, UsageRow, ViewProps } from "../types.d.ts" */

const POLLING = { interval: 5000 };
const GROUPINGS = { machine: "Machine", user: "User", network: "Network", node: "Node", protocol: "Protocol" };
const PERIODS = { 1: "Today", 7: "7 days", 30: "30 days", 90: "90 days" };

/** @param {ViewProps} props */
export function UsageView({ params }) {
  const [by, days, page] = [params.get("by") ?? "machine", params.get("days") ?? "30", pageOf(params)];
  /** @type {import("../hooks.js").Poll<Usage>} */
  const usage = usePoll("usage", { by, days, offset: page * PAGE_SIZE, limit: PAGE_SIZE }, POLLING);
  const budgets = usePoll("budgets", {}, POLLING);
  const choice = (
    /** @type {string} */ label,
    /** @type {string} */ name,
    /** @type {object} */ options,
    /** @type {string} */ value,
  ) =>
    html`<${Choice} label=${label} options=${options} value=${value}
      onChange=${(/** @type {string} */ chosen) => setParams({ [name]: chosen, page: 0 })} />`;
  const totals = usage.data && `Clients sent ${bytes(usage.data.sent_bytes)} and received ${bytes(usage.data.received_bytes)}`;
  return html`
    <${Heading} title="Usage" detail="${totals ?? "Relayed payload"} · days are in UTC">${choice("Period", "days", PERIODS, days)}<//>
    <${Card} title="Relayed payload" aside=${choice("Group by", "by", GROUPINGS, by)}>
      <${Loaded} poll=${usage}>
        ${(/** @type {Usage} */ data) => html`<${UsageTable} usage=${data} by=${by} /><${Pager} page=${page} total=${data.total} />`}
      <//>
      <${Export} by=${by} days=${days} />
    <//>
    <${Card} title="Egress budgets">
      <${Loaded} poll=${budgets}>${(/** @type {{ budgets: Budget[] }} */ data) => html`<${Budgets} ...${data} />`}<//>
    <//>
  `;
}

/** @param {{ by: string, days: string }} report */
function Export({ by, days }) {
  const [failure, setFailure] = useState("");
  // A link could not send the token.
  const download = async () => {
    const { data, error } = await request(apiUrl("usage-csv", { by, days }));
    setFailure(error?.message ?? "");
    if (!error) {
      const href = URL.createObjectURL(new Blob([data], { type: "text/csv" }));
      Object.assign(document.createElement("a"), { href, download: `usage-by-${by}-${days}d.csv` }).click();
      URL.revokeObjectURL(href);
    }
  };
  return html`<footer class="pager">
    <span role="status">${failure}</span><button type="button" onClick=${download}>Download CSV</button>
  </footer>`;
}

/** @param {UsageRow} row */
function subject(row) {
  if (row.machine || row.id) {
    const detail = [owner(row), row.protocol].filter(Boolean).join(" · ");
    return html`<b class="name">${row.machine || shortKey(row.id ?? "")}</b><small>${detail}</small>`;
  }
  const [name = "Unnamed", detail] = [row.user, row.network, row.protocol].filter(Boolean);
  return row.node ? html`<${NodeLink} name=${row.node} />` : html`<b class="name">${name}</b><small>${detail}</small>`;
}

/** @param {{ usage: Usage, by: string }} props */
function UsageTable({ usage, by }) {
  if (usage.rows.length === 0) {
    return html`<${Empty} icon="bars" title="No usage to show">Try a longer period.<//>`;
  }
  const share = (/** @type {UsageRow} */ row) =>
    (row.sent_bytes + row.received_bytes) / (usage.sent_bytes + usage.received_bytes || 1);
  /** @type {import("../components/table.js").Column<UsageRow>[]} */
  const columns = [
    [capitalise(by), (row) => subject(by === "user" ? { ...row, user: row.user || "No user" } : row)],
    ["Share", (row) => html`<span class="meter"><${Bar} share=${share(row)} />${percent(share(row))}</span>`, "wide"],
    ["Sent", (row) => bytes(row.sent_bytes), "number"],
    ["Received", (row) => bytes(row.received_bytes), "number"],
  ];
  return html`<${Table} label="Usage" columns=${columns} rows=${usage.rows} />`;
}

/** @param {number} share */
function percent(share) {
  return `${Math.floor(share * 100)} %`;
}

/** @param {{ budgets: Budget[] }} props */
function Budgets({ budgets }) {
  const used = (/** @type {Budget} */ { used_bytes, limit_bytes }) => (limit_bytes > 0 ? used_bytes / limit_bytes : -1);
  const meter = (/** @type {Budget} */ budget) => html`<span class="meter">
    <${Bar} share=${used(budget)} forecast=${budget.forecast_bytes / budget.limit_bytes} tone=${toneOf(budget.state)} />
    ${percent(used(budget))} of ${bytes(budget.limit_bytes)}
  </span>`;
  /** @type {import("../components/table.js").Column<Budget>[]} */
  const columns = [
    ["Node", ({ node }) => html`<${NodeLink} name=${node} />`],
    ["State", ({ state }) => html`<${Badge} tone=${toneOf(state)}>${state === "ok" ? "OK" : capitalise(state)}<//>`],
    ["Budget", (budget) => (budget.limit_bytes > 0 ? meter(budget) : NONE), "wide"],
    ["Used", (budget) => bytes(budget.used_bytes), "number"],
    ["Forecast", (budget) => bytes(budget.forecast_bytes), "number"],
    ["Resets", ({ reset_day }) => new Date(reset_day * 86_400_000).toISOString().slice(0, 10), "number wide"],
  ];
  const rows = budgets.toSorted((a, b) => used(b) - used(a) || a.node.localeCompare(b.node));
  return html`
    <${Table} label="Budgets" columns=${columns} rows=${rows} />
    <footer>
      <span>
        ${
          budgets.some((budget) => budget.limit_bytes > 0)
            ? "The forecast, hatched, is for the end of the billing period at the last week's average."
            : html`No node has a budget. Set <code>limits.egress_bytes_per_month</code> to cap what a node sends.`
        }
      </span>
    </footer>
  `;
}
