import { html } from "htm/preact";
import { capitalise, duration } from "../format.js";
import { useNow } from "../hooks.js";
import { href } from "../route.js";
import { currentTheme, nextTheme } from "../theme.js";
import { Notice, Prose } from "./basics.js";
import { Icon } from "./icon.js";

/** @typedef {import("../hooks.js").Poll<import("../types.d.ts").Fleet>} FleetPoll */

const TABS = [
  ["", "Overview", "globe"],
  ["nodes", "Nodes", "server"],
  ["clients", "Clients", "laptop"],
  ["usage", "Usage", "bars"],
  ["events", "Events", "clock"],
];

/** @param {{ tab: string | undefined, poll: FleetPoll, stale: boolean }} props */
export function Header({ tab, poll: { data, at, error }, stale }) {
  const age = useNow() - at;
  const theme = `${capitalise(currentTheme())} theme`;
  return html`<header class="top ${stale ? "stale" : ""}">
    <button class="skip" type="button" onClick=${() => document.querySelector("main")?.focus()}>Skip to content</button>
    <div class="top-row">
      <span class="brand"><img src="logo.svg" alt="" width="26" height="26" />Causeway</span>
      <nav aria-label="Views">
        ${TABS.map(
          ([view, title, icon]) =>
            html`<a href=${href(view)} aria-current=${view === tab ? "page" : null}><${Icon} name=${icon} />${title}</a>`,
        )}
      </nav>
      ${
        data &&
        html`<span class="freshness ${stale ? "warning" : "ok"}">
        <i /><b>${stale ? `${duration(age)} old` : "Live"}</b> <span>via ${data.health.view_of}</span>
      </span>`
      }
      <button class="theme" type="button" onClick=${nextTheme} aria-label=${theme} title=${theme}>
        <${Icon} name=${currentTheme()} />
      </button>
    </div>
    ${
      stale &&
      html`<${Notice} tone="warning">
      <b>This data is stale.</b> <${Prose} text=${capitalise(error?.message ?? "Waiting for the fleet to answer.")} />
    <//>`
    }
  </header>`;
}
