import { html } from "htm/preact";
import { capitalise } from "../format.js";
import { usePoll } from "../hooks.js";
import { Card, Loaded, Prose } from "./basics.js";
import { Table } from "./table.js";

/** @import { Fleet, Relay } from "../types.d.ts" */

/** @param {Relay} relay */
function addresses({ IPv4, IPv6 }) {
  return [IPv4, IPv6].filter((address) => address && address !== "none").join(", ");
}

/** @type {import("./table.js").Column<Relay>[]} */
const COLUMNS = [
  ["Relay", (relay) => html`<code>${relay.HostName}</code><small>${addresses(relay)}</small>`],
  ["Certificate", ({ CertName, HostName }) => (CertName?.startsWith("sha256-raw:") ? "Pinned" : CertName || HostName), "wide"],
  ["Region", (relay) => relay.RegionID, "number"],
  ["DERP port", ({ STUNOnly, DERPPort }) => (STUNOnly ? "Off" : DERPPort || 443), "number"],
  ["STUN port", ({ STUNPort = 0 }) => (STUNPort < 0 ? "Off" : STUNPort || 3478), "number wide"],
];

/**
 * What clients are told to dial.
 * @param {{ fleet: Fleet }} props
 */
export function DerpMap({ fleet: { health, advice } }) {
  const poll = usePoll("derpmap");
  return html`<${Card} title="DERP map">
    <${Loaded} poll=${poll}>
      ${(/** @type {{ Regions?: Record<string, { Nodes?: Relay[] }> }} */ { Regions }) => {
        const relays = Object.values(Regions ?? {}).flatMap((region) => region?.Nodes ?? []);
        return html`<${Table} label="Relays" limited columns=${COLUMNS} rows=${relays} />`;
      }}
    <//>
    ${health.map_links.length === 0 && html`<footer><span><${Prose} text=${capitalise(advice.no_link)} />.</span></footer>`}
  <//>`;
}
