import { html } from "htm/preact";
import { useRef } from "preact/hooks";
import { Badge, Card, ClientLink, Empty, Heading, Loaded, NodeLink } from "../components/basics.js";
import { Icon } from "../components/icon.js";
import { regionName } from "../fleet.js";
import { capitalise, latency } from "../format.js";
import { usePoll, withoutOldData } from "../hooks.js";
import { href } from "../route.js";
import { owner } from "./clients.js";

/** @import { ClientPage, Content, Fleet, Trace, TraceEnd, ViewProps } from "../types.d.ts" */

const SUGGESTIONS_MS = 30_000;

/** @param {ViewProps} props */
export function Path({ fleet, params }) {
  const [from, to] = [params.get("from") ?? "", params.get("to") ?? ""];
  /** @type {import("../hooks.js").Poll<ClientPage>} */
  const busiest = usePoll("clients", { limit: 100 }, { interval: SUGGESTIONS_MS });
  const names = new Set(busiest.data?.clients.map(({ name, key }) => name || key));
  const form = useRef(/** @type {HTMLFormElement | undefined} */ (undefined));
  /** @param {string[]} fields those that become the source and the destination */
  const trace = (fields) => (/** @type {Event} */ event) => {
    event.preventDefault();
    const [from, to] = fields.map((name) => `${new FormData(form.current).get(name)}`.trim());
    location.assign(href("path", { from, to }));
  };
  const field = (/** @type {string} */ name, /** @type {string} */ value) => html`<label>
    ${capitalise(name)}
    <input name=${name} defaultValue=${value} list="busiest" placeholder="Name or key" required autocomplete="off" />
  </label>`;
  return html`
    <${Heading} title="Path" parent=${["clients", "Clients"]} detail="The route that a packet would take now. Nothing is sent." />
    <form class="card fields" ref=${form} onSubmit=${trace(["from", "to"])}>
      ${field("from", from)}
      <button type="button" onClick=${trace(["to", "from"])} aria-label="Reverse" title="Reverse"><${Icon} name="swap" /></button>
      ${field("to", to)}
      <button class="primary" type="submit">Trace</button>
      <datalist id="busiest">${[...names].map((name) => html`<option value=${name} />`)}</datalist>
    </form>
    ${
      from && to
        ? html`<${Route} fleet=${fleet} from=${from} to=${to} />`
        : html`<${Empty} icon="swap" title="Choose two clients">The path appears here, hop by hop.<//>`
    }
  `;
}

/** @param {{ fleet: Fleet, from: string, to: string }} props */
function Route({ fleet, from, to }) {
  /** @type {import("../hooks.js").Poll<Trace>} */
  const poll = withoutOldData(usePoll("trace", { from, to }));
  const { delivered, unanswered } = poll.data ?? {};
  const [tone, verdict] = delivered ? ["ok", "Delivered"] : unanswered ? ["warning", "Incomplete"] : ["failure", "Not delivered"];
  return html`<${Card} title="Route" aside=${poll.data && html`<${Badge} tone=${tone}>${verdict}<//>`}>
    <${Loaded} poll=${poll}>${(/** @type {Trace} */ trace) => html`<${Hops} fleet=${fleet} trace=${trace} />`}<//>
  <//>`;
}

/** @param {{ fleet: Fleet, trace: Trace }} props */
function Hops({ fleet, trace: { from, to, start, hops, delivered, unanswered } }) {
  const nodeOf = (/** @type {string | undefined} */ id) => fleet.nodes.find((node) => node.id === id);
  const title = (/** @type {string} */ id) => html`<${NodeLink} name=${nodeOf(id)?.name ?? id} />`;
  const end = (/** @type {TraceEnd} */ { key, connection }) => ({
    icon: "laptop",
    title: html`<${ClientLink} client=${connection ?? { key }} />`,
    detail: connection ? owner(connection) : "not connected",
  });
  // The RTT of a client applies only if the path uses that connection.
  const accessRtt = (/** @type {TraceEnd} */ { connection }, /** @type {string | undefined} */ id) =>
    connection?.node === nodeOf(id)?.name ? connection?.rtt_us : 0;
  return html`<ol class="hops">
    <${Hop} ...${end(from)}>${start && html`<p>${capitalise(start)}</p>`}<//>
    ${hops.map(({ node_id, role, action, drop_reason, why }, index) => {
      const link = nodeOf(hops[index - 1]?.node_id)?.stats?.links.find((link) => link.node_id === node_id);
      return html`<${Hop} icon="server" title=${title(node_id)} detail="${regionName(nodeOf(node_id)?.region ?? null)} · ${role}"
        rttUs=${index === 0 ? accessRtt(from, node_id) : link?.rtt_us}>
        <${Badge} tone=${action === "drop" ? "failure" : "ok"}>${capitalise(action)}${drop_reason && `: ${drop_reason}`}<//>
        <p>${capitalise(why)}</p>
      <//>`;
    })}
    ${
      unanswered &&
      html`<${Hop} icon="server" title=${title(unanswered.node_id)} unreached>
      <${Badge} tone="warning">No answer<//><p>${capitalise(unanswered.why)}</p>
    <//>`
    }
    <${Hop} ...${end(to)} unreached=${!delivered} rttUs=${delivered && accessRtt(to, hops.at(-1)?.node_id)} />
  </ol>`;
}

/**
 * A stop, and the leg that leads to it.
 * @param {{ icon: string, title: Content, detail?: string, rttUs?: number, unreached?: boolean, children?: Content }} props
 */
function Hop({ icon, title, detail, rttUs, unreached, children }) {
  return html`<li class=${unreached ? "unreached" : ""}>
    <span class="leg"><span>${unreached ? "not reached" : rttUs ? `${latency(rttUs)} RTT` : ""}</span></span>
    <span class="stop ${icon}"><${Icon} name=${icon} /></span>
    <div>${title}<small>${detail}</small>${children}</div>
  </li>`;
}
