import { html } from "htm/preact";
import { useEffect, useState } from "preact/hooks";
import { Card, Empty, Facts, Heading, Loaded, NodeLink, Prose, Tile } from "../components/basics.js";
import { Chart } from "../components/chart.js";
import { Table } from "../components/table.js";
import { bytes, capitalise, count, latency, NONE, rate, rtt, shortKey, since } from "../format.js";
import { usePoll, withoutOldData } from "../hooks.js";
import { href } from "../route.js";
import { connectionKey, owner } from "./clients.js";
import { Refusals } from "./refusals.js";

/** @import { Client, ClientPage, Diagnosis, ViewProps } from "../types.d.ts" */

const MAX_CONNECTIONS = 64;
const MAX_SAMPLES = 150;
/** Each diagnosis pings the client. */
const DIAGNOSIS_MS = 8000;

/** @type {Record<"traffic" | "latency", [string, (client: Client) => number | null][]>} */
const SERIES = {
  traffic: [
    ["Receiving", (client) => client.received_bytes_per_second],
    ["Sending", (client) => client.sent_bytes_per_second],
  ],
  latency: [
    ["RTT", (client) => client.rtt_us || null],
    ["Queue delay", (client) => client.queue_delay_us],
  ],
};

/** @param {ViewProps} props */
export function ClientDetail({ fleet, params }) {
  const typed = params.get("key") || "none";
  /** @type {import("../hooks.js").Poll<Diagnosis>} */
  const diagnosis = usePoll("diagnosis", { client: typed }, { interval: DIAGNOSIS_MS });
  const key = diagnosis.data?.key ?? typed;
  /** @type {import("../hooks.js").Poll<ClientPage>} */
  const poll = usePoll("clients", { search: key, exact: true, limit: MAX_CONNECTIONS });
  const first = poll.data?.clients[0] ?? diagnosis.data;
  return html`
    <${Heading} title=${first?.name || shortKey(key)} parent=${["clients", "Clients"]} detail=${first && owner(first)}>
      <a class="button" href=${href("path", { from: first?.name || key })}>Trace a path from here</a>
    <//>
    <${Card} title="Diagnosis"><${Loaded} poll=${withoutOldData(diagnosis)}>${answers}<//><//>
    <${Refusals} search=${key} exact nowUs=${fleet.at_us} />
    <${Loaded} poll=${poll}>
      ${(/** @type {ClientPage} */ { clients, drop_causes }) =>
        clients.length > 0
          ? clients
              .toSorted((a, b) => Number(b.home) - Number(a.home) || a.node.localeCompare(b.node))
              .map(
                (client) =>
                  html`<${Connection} key=${connectionKey(client)} client=${client} causes=${drop_causes} nowUs=${fleet.at_us} />`,
              )
          : html`<${Empty} icon="laptop" title="Not connected" />`}
    <//>
  `;
}

/** @param {Diagnosis} diagnosis */
function answers(diagnosis) {
  return html`<ul class="findings">
    ${diagnosis.answers.map(
      ({ message, next_step }) => html`<li key=${message}>
        <p><strong><${Prose} text=${message} /></strong></p>
        <p><${Prose} text=${next_step} /></p>
      </li>`,
    )}
  </ul>`;
}

/**
 * A client may be connected to several regions at once.
 * @param {{ client: Client, causes: ClientPage["drop_causes"], nowUs: number }} props
 */
function Connection({ client, causes, nowUs }) {
  // Nodes keep no history per client, so the charts start when the page is opened.
  const [samples, setSamples] = useState(/** @type {(Client & { at_us: number })[]} */ ([]));
  useEffect(
    () => setSamples((earlier) => [...earlier.slice(1 - MAX_SAMPLES), { ...client, at_us: Date.now() * 1000 }]),
    [client],
  );

  const reasons = Object.keys({ ...client.drops_to, ...client.drops_from });
  const drops = (/** @type {number | undefined} */ packets) => (packets ? count(packets) : NONE);
  /** @type {import("../components/table.js").Column<string>[]} */
  const columns = [
    ["Reason", (reason) => html`<code>${reason}</code><small>${capitalise(causes[reason])}</small>`],
    ["To it", (reason) => drops(client.drops_to[reason]), "number"],
    ["From it", (reason) => drops(client.drops_from[reason]), "number"],
  ];
  const facts = [
    ["Node", html`<${NodeLink} name=${client.node} />${client.home && " (home region)"}`],
    ["Connected for", since(client.connected_us, nowUs)],
    ["Address", html`<code>${client.remote}</code>`],
    ["Software", client.software],
    ["Key", html`<code>${client.key}</code>`],
  ];
  return html`
    <div class="tiles">
      <${Tile} label="RTT" value=${rtt(client.rtt_us)}>to ${client.node}, by TCP<//>
      <${Tile} label="Queue delay" value=${latency(client.queue_delay_us)}>${bytes(client.queued_bytes)} waiting<//>
      <${Tile} label="Sent" value=${bytes(client.sent_bytes)}>since login<//>
      <${Tile} label="Received" value=${bytes(client.received_bytes)}>since login<//>
    </div>
    <div class="halves">
      <${Chart} title="Traffic" samples=${samples} series=${SERIES.traffic} format=${rate} />
      <${Chart} title="Latency" samples=${samples} series=${SERIES.latency} format=${latency} />
      <${Card} title="Connection"><${Facts} entries=${facts} /><//>
      <${Card} title="Dropped packets">
        ${
          reasons.length > 0
            ? html`<${Table} label="Drops by reason" columns=${columns} rows=${reasons} />`
            : html`<${Empty} icon="ok" tone="ok" title="No drops since login" />`
        }
      <//>
    </div>
  `;
}
