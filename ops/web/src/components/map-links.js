import { html } from "htm/preact";
import { capitalise } from "../format.js";
import { Badge, Card, Notice, Prose } from "./basics.js";
import { Table } from "./table.js";

/** @import { Fleet, MapLink } from "../types.d.ts" */

const TONES = new Map(Object.entries({ alive: "ok", current: "ok", dead: "warning", behind: "warning" }));

/** @param {string} text */
function note(text) {
  return html`<${Notice} tone="info"><${Prose} text=${text} /><//>`;
}

/** @param {string} state */
function badge(state) {
  return html`<${Badge} tone=${TONES.get(state) ?? "info"}>${capitalise(state)}<//>`;
}

/** @param {MapLink} link */
function failover(link) {
  if (link.server === "unknown") {
    return "Unknown";
  }
  return link.failover ? "Yes" : "No";
}

/** @type {import("./table.js").Column<MapLink>[]} */
const COLUMNS = [
  ["Network", (link) => link.network],
  ["Control server", (link) => html`${link.server.split("_").map(capitalise).join(" ")}<small>${link.address}</small>`, "wide"],
  ["Link", (link) => badge(link.state)],
  ["Served map", (link) => html`${badge(link.served)}${link.no_working_entry && html`<small>No working relay</small>`}`],
  ["Failover", failover, "wide"],
];

/**
 * Whether each network's clients get the fleet's map.
 * @param {{ fleet: Fleet }} props
 */
export function MapLinks({ fleet: { health, nodes, advice } }) {
  const links = health.map_links;
  const unanswered = links.filter((link) => link.state === "alive" && link.silent?.length > 0);
  const exposed = links.filter((link) => nodes.length > 1 && link.no_failover_because && !link.no_working_entry);
  return html`<${Card} title="Map delivery">
    <${Table} label="Linked networks" limited columns=${COLUMNS} rows=${links} />
    ${unanswered.map(({ network, silent }) =>
      note(`The link of network ${network} gets no answer from ${silent.join(", ")}. ${advice.silent_relay}.`),
    )}
    ${exposed.map((link) => note(`Failover of network ${link.network} is not assured, because ${link.no_failover_because}.`))}
    ${links.some((link) => link.server === "tailscale" && (link.failover_map || link.failover)) && note(advice.order_unknown)}
  <//>`;
}
