import { html } from "htm/preact";
import { useEffect, useRef } from "preact/hooks";
import { Bar, Card, ClientLink, Empty, Heading, Loaded, NodeLink } from "../components/basics.js";
import { Icon } from "../components/icon.js";
import { PAGE_SIZE, Pager, Table } from "../components/table.js";
import { total } from "../fleet.js";
import { count, latency, NONE, plural, rate, rtt } from "../format.js";
import { usePoll } from "../hooks.js";
import { href, pageOf, setParams } from "../route.js";
import { Refusals } from "./refusals.js";

/** @import { Client, ClientPage, ViewProps } from "../types.d.ts" */

/** The fleet ranks no more clients than this. */
const REACHABLE = 1000;
const TYPING_PAUSE_MS = 200;

/** @param {ViewProps} props */
export function Clients({ fleet, params }) {
  const search = params.get("search") ?? "";
  const page = Math.min(pageOf(params), REACHABLE / PAGE_SIZE - 1);
  const poll = usePoll("clients", { search, offset: page * PAGE_SIZE, limit: PAGE_SIZE });
  const connections = plural(total(fleet.nodes, "clients"), "connection");
  const connected = fleet.clients === null ? connections : `${plural(fleet.clients, "machine")} with ${connections}`;
  return html`
    <${Heading} title="Clients" detail="${connected} · the busiest first">
      <a class="button" href=${href("path")}>Trace a path</a>
    <//>
    <${Card} title=${search ? "Search results" : "Top talkers"} aside=${html`<${Search} value=${search} />`}>
      <${Loaded} poll=${poll}>
        ${(/** @type {ClientPage} */ { clients, total }) => html`
          ${
            clients.length > 0
              ? html`<${ClientTable} clients=${clients} />`
              : html`<${Empty} icon="laptop" title=${search ? "No connected client matches" : "No clients to show"}>
                ${search ? "Search for part of a name, user or key, or for a tailnet address." : "Connected clients appear here."}
                ${search && html`${" "}<a href=${href("client", { key: search })}>Why is “${search}” not connected?</a>`}
              <//>`
          }
          <${Pager} page=${page} total=${total} reachable=${REACHABLE} />
        `}
      <//>
    <//>
    <${Refusals} search=${search} nowUs=${fleet.at_us} />
  `;
}

/** @param {{ value: string }} props */
function Search({ value }) {
  const input = useRef(/** @type {HTMLInputElement | null} */ (null));
  const timer = useRef(0);
  // The field follows the URL, except while it is being typed in.
  useEffect(() => {
    if (input.current && !timer.current && input.current.value.trim() !== value) {
      input.current.value = value;
    }
  }, [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const onInput = () => {
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      timer.current = 0;
      setParams({ search: input.current?.value.trim(), page: 0 });
    }, TYPING_PAUSE_MS);
  };
  return html`<label class="search">
    <${Icon} name="search" />
    <input type="search" ref=${input} aria-label="Search clients"
      placeholder="Name, user or key" spellcheck=${false} onInput=${onInput} />
  </label>`;
}

/** @param {{ clients: Client[] }} props */
function ClientTable({ clients }) {
  const both = (/** @type {Client} */ client) => client.sent_bytes_per_second + client.received_bytes_per_second;
  const busiest = Math.max(...clients.map(both));
  /** @type {import("../components/table.js").Column<Client>[]} */
  const columns = [
    ["Client", (client) => html`<${ClientLink} client=${client} /><small>${owner(client)}</small>`],
    ["Node", ({ node }) => html`<${NodeLink} name=${node} />`],
    ["Activity", (client) => html`<${Bar} share=${both(client) / busiest} />`, "wide"],
    ["Sending", (client) => rate(client.sent_bytes_per_second), "number"],
    ["Receiving", (client) => rate(client.received_bytes_per_second), "number"],
    ["RTT", (client) => rtt(client.rtt_us), "number wide"],
    ["Queue delay", (client) => latency(client.queue_delay_us), "number wide"],
    ["Drops", (client) => (dropsOf(client) > 0 ? count(dropsOf(client)) : NONE), "number wide"],
  ];
  return html`<${Table} label="Clients" columns=${columns} rows=${clients} rowKey=${connectionKey} />`;
}

/** @param {Client} client */
export function connectionKey({ key, node, displacement }) {
  return `${key} ${node} ${displacement?.region_id}`;
}

/** @param {{ user?: string, network?: string }} client */
export function owner({ user, network }) {
  return [user, network].filter(Boolean).join(" · ");
}

/** @param {Client} client */
function dropsOf({ drops_to, drops_from }) {
  return [...Object.values(drops_to), ...Object.values(drops_from)].reduce((sum, drops) => sum + drops, 0);
}
