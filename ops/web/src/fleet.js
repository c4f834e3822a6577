// What several views derive from the fleet's state.

/** @import { Fleet, Node, Region, Tone, Traffic } from "./types.d.ts" */

/**
 * @typedef {object} RegionView
 * @property {Region} region
 * @property {Node[]} nodes
 * @property {number} up how many of them
 * @property {Tone} tone
 */

/** @type {Map<string, Tone>} */
const TONES = new Map([
  ["healthy", "ok"],
  ["up", "ok"],
  ["verified", "ok"],
  ["ok", "ok"],
  ["warning", "warning"],
  ["maintenance", "maintenance"],
  ["failure", "failure"],
  ["failing", "failure"],
  ["down", "failure"],
  ["spent", "failure"],
]);

/** @param {string} state of the fleet, a node or a budget, or a severity */
export function toneOf(state) {
  return TONES.get(state) ?? "info";
}

/**
 * The last report, when no node renews it. Its figures remain.
 * @param {Fleet} fleet
 * @returns {Fleet}
 */
export function withoutVerdicts(fleet) {
  const health = { ...fleet.health, state: "unknown", findings: [], map_links: [] };
  return { ...fleet, health, notes: [], nodes: fleet.nodes.map((node) => ({ ...node, state: "unknown", verdict: "unknown" })) };
}

/**
 * "down" says more than "failing".
 * @param {Node} node
 */
export function verdictOf({ state, verdict }) {
  return state === "down" ? state : verdict || state;
}

/**
 * @param {Tone} a
 * @param {Tone} b
 */
export function worstFirst(a, b) {
  const order = ["failure", "warning", "maintenance", "info", "ok"];
  return order.indexOf(a) - order.indexOf(b);
}

/**
 * The sum of the nodes' latest samples.
 * @param {Node[]} nodes
 * @param {keyof Traffic} field
 */
export function total(nodes, field) {
  return nodes.reduce((sum, node) => sum + (node.stats?.traffic?.[field] ?? 0), 0);
}

/**
 * @param {Fleet} fleet
 * @returns {RegionView[]}
 */
export function regionsOf(fleet) {
  return [...Map.groupBy(fleet.nodes, (node) => node.region?.code ?? "")].map(([code, nodes]) => {
    const regions = nodes.flatMap((node) => node.region ?? []);
    const region = regions.find(hasCoordinates) ?? regions[0] ?? { code, name: "", latitude: null, longitude: null };
    const up = nodes.filter((node) => node.state === "up").length;
    /** @type {Tone} */
    let tone = up === nodes.length ? "ok" : "maintenance";
    if (nodes.some((node) => toneOf(node.state) === "failure")) {
      tone = up > 0 ? "warning" : "failure";
    } else if (nodes.some((node) => node.state === "unknown")) {
      tone = "info";
    }
    return { region, nodes, up, tone };
  });
}

/** @param {Region} region */
export function hasCoordinates({ latitude, longitude }) {
  return latitude !== null && longitude !== null;
}

/** @param {Region | null} region */
export function regionName(region) {
  return region?.name || region?.code || "";
}

/**
 * The latest probes of `target` by any node, failed ones first.
 * @param {Fleet} fleet
 * @param {Node} target
 */
export function probesOf(fleet, target) {
  return fleet.nodes
    .flatMap((by) => (by.stats?.probes ?? []).filter((probe) => probe.node_id === target.id).map((probe) => ({ by, probe })))
    .sort((a, b) => Number(b.probe.code !== "") - Number(a.probe.code !== ""));
}

/**
 * How serious a failed probe of `target` is. It follows the node's state, and is a warning while the node is up.
 * @param {Node} target
 * @returns {Tone}
 */
export function failedProbeTone(target) {
  return target.state === "up" ? "warning" : toneOf(target.state);
}
