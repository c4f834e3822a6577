import { html } from "htm/preact";
import { Badge, Card, Empty, Facts, Heading, NodeLink, Notice, Tile } from "../components/basics.js";
import { Findings } from "../components/findings.js";
import { Table } from "../components/table.js";
import { failedProbeTone, probesOf, regionName } from "../fleet.js";
import { capitalise, compact, count, date, duration, rate, rtt, since } from "../format.js";
import { certificate, lease, NodeState, neverExpires } from "./nodes.js";

/** @param {import("../types.d.ts").ViewProps} props */
export function NodeDetail({ fleet, params }) {
  const name = params.get("name") ?? "";
  const node = fleet.nodes.find((node) => node.name === name);
  const state = node && html`<${NodeState} node=${node} />`;
  const heading = html`<${Heading} title=${name || "Node"} parent=${["nodes", "Nodes"]}>${state}<//>`;
  if (!node) {
    return html`${heading}<${Empty} icon="server" title="No such node">It may have left the fleet.<//>`;
  }
  const { traffic, uptime_ms = 0 } = node.stats ?? {};
  const expires = !neverExpires(fleet, node) && node.stats?.certificate?.expires_us;
  const findings = fleet.health.findings.filter((finding) => finding.node === name);
  const probes = probesOf(fleet, node);
  const failed = failedProbeTone(node);
  /** @type {import("../components/table.js").Column<(typeof probes)[number]>[]} */
  const columns = [
    ["From", ({ by }) => html`<${NodeLink} name=${by.name} />`],
    [
      "Result",
      ({ probe }) =>
        html`<${Badge} tone=${probe.code ? failed : "ok"}>${probe.code || "Passed"}<//><small>${probe.detail}</small>`,
    ],
    ["RTT", ({ probe }) => rtt(probe.rtt_us), "number"],
    ["Age", ({ probe }) => since(probe.at_us, fleet.at_us), "number"],
  ];
  const facts = [
    ["Region", node.region && `${regionName(node.region)} (${node.region.code})`],
    ["Host name", node.host_name],
    ["ID", html`<code>${node.id}</code>`],
    ["Version", html`<code>${node.version}</code>`],
    ["Raft role", capitalise(node.role)],
    ["Certificate", html`${certificate(fleet, node)}${expires ? html`<small>Expires ${date(expires / 1000)}</small>` : ""}`],
    ["Maintenance", lease(fleet, node) || "No lease"],
  ];
  return html`
    ${heading}
    ${
      node.verdict === "unverified" &&
      html`<${Notice} tone="info">
        No fault is known, but no probe passes and no client is connected. Run <code>causeway doctor</code> from outside.
      <//>`
    }
    ${!node.stats && html`<${Notice} tone="info">No statistics: ${node.unanswered}<//>`}
    ${
      traffic &&
      html`<div class="tiles">
      <${Tile} label="Clients" value=${count(traffic.clients)}>connected now<//>
      <${Tile} label="To clients" value=${rate(traffic.out_bytes_per_second)}>${compact(traffic.drops_per_second)} drops/s<//>
      <${Tile} label="From clients" value=${rate(traffic.in_bytes_per_second)}>
        ${rate(traffic.mesh_bytes_per_second)} to other nodes
      <//>
      <${Tile} label="Uptime" value=${duration(uptime_ms)}>since ${date(fleet.at_us / 1000 - uptime_ms)}<//>
    </div>`
    }
    ${findings.length > 0 && html`<${Card} title="Health checks"><${Findings} findings=${findings} /><//>`}
    <div class="halves">
      <${Card} title="Details"><${Facts} entries=${facts} /><//>
      <${Card} title=${fleet.nodes.length > 1 ? "Probes by other nodes" : "Probe of itself"}>
        ${
          probes.length > 0
            ? html`<${Table} label="Probes" columns=${columns} rows=${probes} />`
            : html`<${Empty} icon="search" title="No current probe">While a node is up, the others check it in turn, as a client would.<//>`
        }
      <//>
    </div>
  `;
}
