import { html } from "htm/preact";
import { Card, Empty, Notice, Prose, Tile } from "../components/basics.js";
import { Chart } from "../components/chart.js";
import { DerpMap } from "../components/derp-map.js";
import { Findings } from "../components/findings.js";
import { Icon } from "../components/icon.js";
import { WorldMap } from "../components/map.js";
import { MapLinks } from "../components/map-links.js";
import { Table } from "../components/table.js";
import { hasCoordinates, regionName, regionsOf, toneOf, total, verdictOf, worstFirst } from "../fleet.js";
import { compact, count, duration, plural, rate } from "../format.js";
import { href } from "../route.js";

/** @import { Traffic, ViewProps } from "../types.d.ts" */
/** @import { RegionView } from "../fleet.js" */

/** @type {{ title: string, format: (value: number) => string, series: [string, (sample: Traffic) => number][] }[]} */
const CHARTS = [
  {
    title: "Traffic",
    format: rate,
    series: [
      ["To clients", (sample) => sample.out_bytes_per_second],
      ["From clients", (sample) => sample.in_bytes_per_second],
      ["Between nodes", (sample) => sample.mesh_bytes_per_second],
    ],
  },
  {
    title: "Packets per second",
    format: compact,
    series: [
      ["Delivered", (sample) => sample.packets_per_second],
      ["Dropped", (sample) => sample.drops_per_second],
    ],
  },
  { title: "Connections", format: count, series: [["DERP clients", (sample) => sample.clients]] },
];

/** @type {import("../components/table.js").Column<RegionView>[]} */
const REGION_COLUMNS = [
  [
    "Region",
    ({ region, tone }) => html`<a class="name with-icon ${tone}" href=${href("nodes", { region: region.code })}>
      <${Icon} name=${tone} />${regionName(region)}
    </a>`,
  ],
  ["Up", ({ up, nodes }) => `${up}/${nodes.length}`, "number"],
  ["Clients", ({ nodes }) => count(total(nodes, "clients")), "number"],
  ["Traffic", ({ nodes }) => rate(total(nodes, "out_bytes_per_second")), "number"],
];

/** @param {ViewProps} props */
export function Overview({ fleet }) {
  const { health, nodes, notes, history } = fleet;
  if (health.state === "unknown") {
    return html`<${NoVerdict} />`;
  }
  const regions = regionsOf(fleet);
  const states = Map.groupBy(nodes, verdictOf);
  const others = [...states].filter(([state]) => toneOf(state) !== "ok").map(([state, { length }]) => `${length} ${state}`);
  const silent = nodes.filter((node) => !node.stats).length;
  const partial = silent > 0 && `on ${nodes.length - silent} of ${nodes.length} nodes`;
  const hasGeography = regions.length > 1 || regions.some(({ region }) => hasCoordinates(region));
  const open = nodes.filter((node) => node.stats?.open).map((node) => node.name);
  const cutOff = new Set(health.map_links.filter((link) => link.no_working_entry).map((link) => link.network));
  return html`
    <div class="summary">
      <${Verdict} fleet=${fleet} />
      <${Tile} label="Nodes up" value="${nodes.filter((node) => node.state === "up").length} of ${nodes.length}">
        ${others.join(", ").replace("maintenance", "in maintenance") || `in ${plural(regions.length, "region")}`}
      <//>
      <${Consensus} fleet=${fleet} />
      <${Tile} label="Clients" value=${count(fleet.clients ?? total(nodes, "clients"))}>
        ${partial || "connected now"}
      <//>
      <${Tile} label="Relayed" value=${rate(total(nodes, "out_bytes_per_second"))}>
        ${compact(Math.round(total(nodes, "packets_per_second")))} packets/s
      <//>
    </div>
    ${
      cutOff.size > 0 &&
      html`<${Notice} tone="failure">
        The clients of network ${[...cutOff].join(", ")} have no working relay of the fleet in their map.
      <//>`
    }
    ${notes.map(({ message }) => html`<${Notice} tone="info"><${Prose} text=${message} /><//>`)}
    ${
      open.length > 0 &&
      html`<${Notice} tone="info">
        Anyone can relay through ${open.length > 3 ? plural(open.length, "node") : open.join(", ")}.
        ${" "}<${Prose} text=${fleet.advice.restrict_admission} />
      <//>`
    }
    <div class="overview ${hasGeography ? "" : "compact"}">
      ${hasGeography ? html`<${Card} title="Map"><${WorldMap} regions=${regions} /><//>` : html`<${DerpMap} fleet=${fleet} />`}
      <div class="side">
        <${Card} title="Health checks">
          ${
            health.findings.length > 0
              ? html`<div class="scroll" role="group" aria-label="Findings" tabindex="0">
                <${Findings} findings=${health.findings} />
              </div>`
              : html`<${Empty} icon="ok" tone="ok" title="All checks pass">
                  Problems appear here, each with its cause and remedy.
                <//>`
          }
        <//>
        <${Card} title="Regions"><${Table} label="Regions" columns=${REGION_COLUMNS} rows=${regions.toSorted((a, b) => worstFirst(a.tone, b.tone))} /><//>
      </div>
    </div>
    ${health.map_links.length > 0 && html`<${MapLinks} fleet=${fleet} />`}
    <div class="charts">${CHARTS.map((chart) => html`<${Chart} ...${chart} samples=${history} note=${partial && `now ${partial}`} />`)}</div>
  `;
}

export function NoVerdict() {
  return html`<div class="verdict warning" role="status">
    <${Icon} name="warning" />
    <div>
      <h1>Unknown</h1>
      <p>The console gets no answer. Run <code>causeway status</code> on another node, or <code>causeway doctor</code> from outside.</p>
    </div>
  </div>`;
}

/** @param {Pick<ViewProps, "fleet">} props */
function Consensus({ fleet: { health, nodes } }) {
  if (!health.quorum) {
    return html`<${Tile} label="Voters that may fail" value="No quorum">settings cannot be changed<//>`;
  }
  if (nodes.length === 1) {
    return html`<${Tile} label="Uptime" value=${duration(nodes[0].stats?.uptime_ms ?? 0)}>of the only node<//>`;
  }
  return html`<${Tile} label="Voters that may fail" value="${health.voters_may_fail} of ${health.voters}">
    ${health.leader && `${health.leader} is the leader`}
  <//>`;
}

/** @param {Pick<ViewProps, "fleet">} props */
function Verdict({
  fleet: {
    health: { state, findings },
    notes,
  },
}) {
  const counts = Map.groupBy(findings, (finding) => finding.severity);
  const problems = ["failure", "warning"].flatMap((severity) => {
    const found = counts.get(severity);
    return found ? plural(found.length, severity) : [];
  });
  if (notes.length > 0) {
    problems.push(`${plural(notes.length, "note")} about clients`);
  }
  const tone = toneOf(state);
  const title = { healthy: "Healthy", maintenance: "In maintenance", failing: "Failing" }[state] ?? state;
  const otherwise = state === "maintenance" ? "Planned work; nothing has failed" : "Nothing needs attention";
  return html`<div class="verdict ${tone}" role="status">
    <${Icon} name=${tone} />
    <div><h1>${title}</h1><p>${problems.join(", ") || otherwise}</p></div>
  </div>`;
}
