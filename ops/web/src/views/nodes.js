import { html } from "htm/preact";
import { Badge, Card, Choice, Empty, Heading, NodeLink } from "../components/basics.js";
import { DerpMap } from "../components/derp-map.js";
import { Matrix } from "../components/matrix.js";
import { Table } from "../components/table.js";
import { failedProbeTone, probesOf, regionName, toneOf, verdictOf, worstFirst } from "../fleet.js";
import { capitalise, count, duration, NONE, plural, rate, since } from "../format.js";
import { href, setParams } from "../route.js";

/** @import { Fleet, Node, ViewProps } from "../types.d.ts" */

const CENTURY_US = 100 * 365 * 86_400e6;

/** @param {ViewProps} props */
export function Nodes({ fleet, params }) {
  const region = params.get("region");
  const source = params.get("matrix") === "probes" ? "probes" : "links";
  const nodes = fleet.nodes
    .filter((node) => !region || node.region?.code === region)
    .sort((a, b) => worstFirst(toneOf(verdictOf(a)), toneOf(verdictOf(b))));
  const versions = new Set(fleet.nodes.map((node) => node.version));
  /** @type {import("../components/table.js").Column<Node>[]} */
  const columns = [
    ["Node", (node) => html`<${NodeLink} name=${node.name} /><small>${regionName(node.region)}</small>`],
    ["State", (node) => html`<${NodeState} node=${node} /><small>${lease(fleet, node)}</small>`],
    ["Role", (node) => (node.role === "none" ? NONE : capitalise(node.role)), "wide"],
    ["Version", (node) => html`<code>${node.version}</code>`, "wide"],
    ["Certificate", (node) => certificate(fleet, node), "wide"],
    ["Probes", (node) => probeSummary(fleet, node), "wide"],
    ["Uptime", ({ stats }) => (stats ? duration(stats.uptime_ms) : NONE), "number wide"],
    ["Clients", ({ stats }) => (stats?.traffic ? count(stats.traffic.clients) : NONE), "number"],
    ["Traffic", ({ stats }) => (stats?.traffic ? rate(stats.traffic.out_bytes_per_second) : NONE), "number wide"],
  ];
  const sources = html`<${Choice} label="Measured by" options=${{ links: "Mesh links", probes: "Client probes" }}
    value=${source} onChange=${(/** @type {string} */ matrix) => setParams({ matrix })} />`;
  const detail = [
    plural(fleet.nodes.length, "node"),
    plural(versions.size, "version"),
    `feature level ${fleet.health.feature_level}`,
  ];
  return html`
    <${Heading} title="Nodes" detail=${detail.join(" · ")} />
    <${Card} title=${region ? `Region ${region}` : "All nodes"} aside=${region && html`<a href=${href("nodes")}>Show all nodes</a>`}>
      ${
        nodes.length > 0
          ? html`<${Table} label="Nodes" limited columns=${columns} rows=${nodes} rowKey=${(/** @type {Node} */ node) => node.id} />`
          : html`<${Empty} icon="server" title="No nodes" />`
      }
    <//>
    <${Card} title="Reachability" aside=${sources}>
      ${
        fleet.nodes.length > 1
          ? html`<${Matrix} nodes=${fleet.nodes} source=${source} />`
          : html`<${Empty} icon="server" title="No links">The RTTs between nodes appear when a second node joins.<//>`
      }
    <//>
    <${DerpMap} fleet=${fleet} />
  `;
}

/** @param {{ node: Node }} props */
export function NodeState({ node }) {
  return html`<${Badge} tone=${toneOf(verdictOf(node))}>${capitalise(verdictOf(node))}<//>`;
}

/**
 * @param {Fleet} fleet
 * @param {Node} node
 */
export function lease(fleet, { lease }) {
  return lease && `Lease taken ${since(lease.since_us, fleet.at_us)} ago${lease.reason && `: ${lease.reason}`}`;
}

/**
 * @param {Fleet} fleet
 * @param {Node} node
 */
export function certificate(fleet, node) {
  const { expires_us, fault } = node.stats?.certificate ?? {};
  if (fault) {
    return html`<${Badge} tone="failure">Unusable<//><small>${fault}</small>`;
  }
  if (neverExpires(fleet, node)) {
    return "Does not expire";
  }
  return expires_us ? `${since(fleet.at_us, expires_us)} left` : NONE;
}

/**
 * @param {Fleet} fleet
 * @param {Node} node
 */
function probeSummary(fleet, node) {
  const probes = probesOf(fleet, node);
  if (probes.length === 0 || node.state === "maintenance") {
    return NONE;
  }
  const passed = `${probes.filter(({ probe }) => !probe.code).length} of ${probes.length} pass`;
  const { code } = probes[0].probe;
  return code ? html`<${Badge} tone=${failedProbeTone(node)}>${code}<//><small>${passed}</small>` : passed;
}

/**
 * A self-signed certificate is valid until the year 9999.
 * @param {Fleet} fleet
 * @param {Node} node
 */
export function neverExpires(fleet, node) {
  return (node.stats?.certificate?.expires_us ?? 0) > fleet.at_us + CENTURY_US;
}
