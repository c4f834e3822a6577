import { html } from "htm/preact";
import { useState } from "preact/hooks";
import { Card, Choice, Empty, Heading, Loaded, NodeLink, Prose } from "../components/basics.js";
import { Icon } from "../components/icon.js";
import { toneOf } from "../fleet.js";
import { capitalise, clock, count, date } from "../format.js";
import { usePoll } from "../hooks.js";
import { setParams } from "../route.js";

/** @import { Event, ViewProps } from "../types.d.ts" */

const STEP = 200;
const MAX_EVENTS = 2000;
const FILTERS = { all: "All", health: "Health", action: "Operators", fleet: "Membership" };

/** @param {Event} event */
function categoryOf({ kind }) {
  if (kind === "raised" || kind === "cleared") {
    return "health";
  }
  return kind === "action" ? "action" : "fleet";
}

/** @param {ViewProps} props */
export function Events({ params }) {
  const show = params.get("show") ?? "all";
  const [limit, setLimit] = useState(STEP);
  const poll = usePoll("events", { limit });
  return html`
    <${Heading} title="Events" detail="What happened in the fleet, and what operators did" />
    <${Card} title="Timeline" aside=${html`<${Choice} label="Show" options=${FILTERS} value=${show}
      onChange=${(/** @type {string} */ chosen) => setParams({ show: chosen })} />`}>
      <${Loaded} poll=${poll}>
        ${(/** @type {{ events: Event[] }} */ { events }) => html`
          <${Timeline} events=${events.filter((event) => show === "all" || categoryOf(event) === show).reverse()} />
          ${
            events.length >= limit &&
            html`<footer class="pager">
            <span>From the latest ${count(events.length)} events. <code>causeway events</code> prints older ones.</span>
            ${limit < MAX_EVENTS && html`<button type="button" onClick=${() => setLimit(limit + STEP)}>Show older</button>`}
          </footer>`
          }
        `}
      <//>
    <//>
  `;
}

/** @param {{ events: Event[] }} props newest first */
function Timeline({ events }) {
  if (events.length === 0) {
    return html`<${Empty} icon="clock" title="No events to show">New ones appear here as they happen.<//>`;
  }
  return [...Map.groupBy(events, (event) => date(event.at_us / 1000))].map(
    ([day, ofDay]) => html`<div class="timeline" key=${day}>
      <h3>${day}</h3>
      <ol>${ofDay.map((event) => html`<${Entry} key="${event.origin} ${event.sequence}" event=${event} />`)}</ol>
    </div>`,
  );
}

/** @param {{ event: Event }} props */
function Entry({ event: { at_us, kind, severity, code, node, message, operator } }) {
  const tone = kind === "cleared" ? "ok" : toneOf(severity);
  const icon = kind === "action" ? "person" : tone === "info" ? "server" : tone;
  const label = kind === "raised" ? severity : kind.replace("action", "operator action").replace("_", " ");
  const at = new Date(at_us / 1000);
  return html`<li>
    <time datetime=${at.toISOString()} title=${at.toISOString()}>${clock(at)}</time>
    <span class="dot ${tone} ${kind === "action" ? "action" : ""}"><${Icon} name=${icon} /></span>
    <div>
      <p class="tags">
        <b>${capitalise(label)}</b> ${code && html`<code>${code}</code>`} ${node && html`<${NodeLink} name=${node} />`}
        ${operator && html`<span>by <bdi>${operator}</bdi></span>`}
      </p>
      <p><${Prose} text=${capitalise(message)} /></p>
    </div>
  </li>`;
}
