import { html, render } from "htm/preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { Empty, Loaded } from "./components/basics.js";
import { Header } from "./components/header.js";
import { withoutVerdicts } from "./fleet.js";
import { useIsStale, usePoll, useWindowState } from "./hooks.js";
import { currentRoute } from "./route.js";
import { restoreScroll } from "./scroll.js";
import { currentTheme } from "./theme.js";
import { getToken } from "./token.js";
import { ClientDetail } from "./views/client.js";
import { Clients } from "./views/clients.js";
import { Events } from "./views/events.js";
import { Locked } from "./views/locked.js";
import { NodeDetail } from "./views/node.js";
import { Nodes } from "./views/nodes.js";
import { NoVerdict, Overview } from "./views/overview.js";
import { Path } from "./views/path.js";
import { UsageView } from "./views/usage.js";

/** @import { Fleet } from "./types.d.ts" */

/** A view with a `subject` starts afresh when those parameters change. */
const VIEWS = new Map([
  ["", { title: "Overview", tab: "", component: Overview }],
  ["nodes", { title: "Nodes", tab: "nodes", component: Nodes }],
  ["node", { title: "Node", tab: "nodes", component: NodeDetail, subject: ["name"] }],
  ["clients", { title: "Clients", tab: "clients", component: Clients }],
  ["client", { title: "Client", tab: "clients", component: ClientDetail, subject: ["key"] }],
  ["path", { title: "Path", tab: "clients", component: Path, subject: ["from", "to"] }],
  ["usage", { title: "Usage", tab: "usage", component: UsageView }],
  ["events", { title: "Events", tab: "events", component: Events }],
]);

function App() {
  const token = useWindowState("token", getToken);
  // Charts take their colours when they are rendered.
  useWindowState("theme", currentTheme);
  return token ? html`<${Console} key=${token} />` : html`<${Locked} />`;
}

function Console() {
  const { view, params } = useWindowState("hashchange", currentRoute);
  const { title = "Not found", tab, component = NotFound, subject = [] } = VIEWS.get(view) ?? {};
  const page = [view, ...subject.map((name) => params.get(name))].join("\n");
  /** @type {import("./hooks.js").Poll<Fleet>} */
  const poll = usePoll("fleet", { history: view === "" }, { inBackground: true });

  const stale = useIsStale(poll);
  const fleet = poll.data && stale ? withoutVerdicts(poll.data) : poll.data;

  const alarm = poll.error || stale ? "Unknown · " : fleet?.health.state === "failing" ? "Failing · " : "";
  useEffect(() => {
    document.title = `${alarm}${title} · Causeway`;
  }, [title, alarm]);

  // As after loading a page, but the keyboard continues in the content.
  const main = useRef(/** @type {HTMLElement | null} */ (null));
  const shown = useRef(page);
  useEffect(() => {
    if (shown.current !== page) {
      shown.current = page;
      main.current?.focus({ preventScroll: true });
    }
  }, [page]);
  useLayoutEffect(restoreScroll, [page]);

  if (poll.error?.status === 401) {
    return html`<${Locked} rejected />`;
  }
  return html`
    <${Header} tab=${tab} poll=${poll} stale=${stale} />
    <main ref=${main} tabindex="-1">
      ${
        fleet
          ? html`<${Boundary} key=${page}><${component} fleet=${fleet} params=${params} /><//>`
          : html`${poll.error && html`<${NoVerdict} />`}<${Loaded} poll=${poll} />`
      }
    </main>
    <footer class="bottom">Read-only console · <a href="vendor/LICENSES.txt">Third-party licences</a></footer>
  `;
}

/**
 * A view that throws would otherwise freeze under a header that says "Live".
 * @param {{ children: import("./types.d.ts").Content }} props
 */
function Boundary({ children }) {
  const [error] = useErrorBoundary((error) => reportError(error));
  return error ? html`<${Empty} icon="failure" tone="failure" title="This view failed">${`${error}`}<//>` : children;
}

function NotFound() {
  return html`<${Empty} icon="search" title="No such view">Choose one from the menu.<//>`;
}

render(html`<${App} />`, document.body.appendChild(document.createElement("div")));
