import "topojson-client";
import { geoGraticule10, geoPath } from "d3-geo";
import { html } from "htm/preact";
import { useEffect, useMemo, useState } from "preact/hooks";
import { regionName } from "../fleet.js";
import { latency, plural } from "../format.js";
import { useSize } from "../hooks.js";
import { href } from "../route.js";
import { Icon } from "./icon.js";
import { arc, fitProjection, placeMarkers, placeOf, withRoomForLabel } from "./map-layout.js";

/** @import { RegionView } from "../fleet.js" */

/** With more regions, only the selected one has all its links drawn. */
const ALL_LINKS_UP_TO = 8;
const ALL_LABELS_UP_TO = 4;
const NEAREST_LINKS = 3;

// The markers are of use without the outlines, so a failure to load them is not reported.
const countries = fetch("vendor/countries-110m.json")
  .then((response) => response.json())
  .then((world) => topojson.feature(world, world.objects.countries))
  .catch(() => null);

/**
 * The mesh links between two regions. A node that is down or in maintenance has its own marker, and does not count here.
 * @param {RegionView} a
 * @param {RegionView} b
 */
function linkBetween(a, b) {
  const serving = (/** @type {RegionView} */ { nodes }) => nodes.filter(({ state }) => state === "up" || state === "failing");
  const from = (/** @type {RegionView} */ one, /** @type {RegionView} */ other) => {
    const targets = new Set(serving(other).map(({ id }) => id));
    return serving(one).flatMap((node) => node.stats?.links.filter((link) => targets.has(link.node_id)) ?? []);
  };
  const links = [...from(a, b), ...from(b, a)];
  const down = links.filter((link) => !link.up).length;
  const rtt = Math.min(...links.filter((link) => link.up && link.rtt_us > 0).map((link) => link.rtt_us));
  if (links.length === 0) {
    return { state: "idle", rtt, label: "" };
  }
  if (down > 0) {
    return { state: "broken", rtt, label: down === links.length ? "down" : "partly down" };
  }
  return { state: "up", rtt, label: Number.isFinite(rtt) ? latency(rtt) : "" };
}

/**
 * @param {ReturnType<typeof placeMarkers>} markers
 * @param {string | null} selected a region's code
 */
function linksToDraw(markers, selected) {
  const links = markers.flatMap((a, index) =>
    markers.slice(0, index).map((b) => ({
      ...linkBetween(a.view, b.view),
      ...arc(a.at, b.at),
      ends: [a.view.region.code, b.view.region.code],
    })),
  );
  const byRtt = links.filter(({ state }) => state === "up").sort((a, b) => a.rtt - b.rtt);
  const nearest = new Set(
    markers.flatMap(({ view }) => byRtt.filter(({ ends }) => ends.includes(view.region.code)).slice(0, NEAREST_LINKS)),
  );
  return links.filter((link) =>
    selected === null
      ? markers.length <= ALL_LINKS_UP_TO || link.state === "broken" || nearest.has(link)
      : link.ends.includes(selected),
  );
}

/** @param {{ regions: RegionView[] }} props */
export function WorldMap({ regions }) {
  const { ref, width, height } = useSize();
  const [land, setLand] = useState(/** @type {Awaited<typeof countries>} */ (null));
  const [selected, select] = useState(/** @type {string | null} */ (null));
  useEffect(() => {
    countries.then(setLand);
  }, []);

  const places = regions.flatMap(placeOf);
  // Every poll has a new list of the same places.
  const projection = useMemo(() => (width > 0 ? fitProjection(places, width, height) : null), [places.join(), width, height]);
  const outlines = useMemo(() => {
    const path = projection && geoPath(projection).digits(1);
    return path && land && html`<path class="graticule" d=${path(geoGraticule10())} /><path class="land" d=${path(land)} />`;
  }, [projection, land]);

  const markers = width > 0 ? placeMarkers(regions, projection, width, height) : [];
  const links = linksToDraw(markers, selected);
  const worthLabel = links.filter(({ state }) => selected !== null || regions.length <= ALL_LABELS_UP_TO || state === "broken");
  const labelled = withRoomForLabel(worthLabel, markers);
  const unplaced = regions.length - places.length;
  return html`
    <div class="map" ref=${ref}>
      <svg aria-hidden="true">
        <g>${outlines}</g>
        <g>${links.map(({ state, path, ends }) => html`<path key=${ends.join()} class="link ${state}" d=${path} />`)}</g>
        ${markers.map(
          ({ at, home }) =>
            home && html`<path class="leader" d="M${at}L${home}" /><circle cx=${home[0]} cy=${home[1]} r="2.5" />`,
        )}
        ${labelled.map(({ state, label, middle: [x, y] }) => html`<text class=${state} x=${x} y=${y}>${label}</text>`)}
      </svg>
      ${markers.map(({ view: { region, nodes, up, tone }, at: [left, top], home, width }) => {
        const label = `${regionName(region)} (${region.code}): ${up} of ${plural(nodes.length, "node")} up`;
        const [enter, leave] = [() => select(region.code), () => select(null)];
        return html`<a
          key=${region.code} class="marker ${tone} ${home ? "" : "unplaced"}" style=${{ left, top, width }}
          href=${href("nodes", { region: region.code })} title=${label} aria-label=${label}
          onPointerEnter=${enter} onFocus=${enter} onPointerLeave=${leave} onBlur=${leave}
        ><${Icon} name=${tone} /><span>${region.code}</span></a>`;
      })}
      ${projection && html`<small>Made with Natural Earth</small>`}
    </div>
    <footer>
      <span>
        ${regions.length > ALL_LINKS_UP_TO ? "The fastest mesh links. " : "Mesh links. "}
        ${regions.length > ALL_LABELS_UP_TO ? "Point at a region for its RTTs. " : "Labels show the lowest RTT. "}
        ${
          unplaced > 0 &&
          html`${plural(unplaced, "region")} without coordinates (dashed): set <code>region.latitude</code> and${" "}
          <code>region.longitude</code>.`
        }
      </span>
      </footer>
  `;
}
