import { html } from "htm/preact";
import { capitalise } from "../format.js";
import { Badge, Card } from "./basics.js";
import { Table } from "./table.js";

/** @import { MapLink } from "../types.d.ts" */

const TONES = new Map(Object.entries({ alive: "ok", current: "ok", dead: "warning", behind: "warning" }));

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
 * @param {{ links: MapLink[] }} props
 */
export function MapLinks({ links }) {
  return html`<${Card} title="Map delivery"><${Table} label="Linked networks" limited columns=${COLUMNS} rows=${links} /><//>`;
}
