// The geometry of the map, in pixels.

import { geoNaturalEarth1 } from "d3-geo";
import { hasCoordinates } from "../fleet.js";

/** @import { RegionView } from "../fleet.js" */
/** @typedef {[number, number]} Point */
/** @typedef {{ at: Point, width: number, height: number }} Box centred on `at` */

const MARKER_HEIGHT = 26;
const MARGIN = 6;
/** Degrees around each region that stay in view, so that a single country is not magnified beyond the map's detail. */
const SURROUNDINGS = 9;

/**
 * A projection that fits the regions; null if none has coordinates.
 * @param {Point[]} places longitude and latitude
 * @param {number} width
 * @param {number} height
 */
export function fitProjection(places, width, height) {
  if (places.length === 0) {
    return null;
  }
  // The map is cut in the widest gap between regions, so that a fleet around the Pacific stays together.
  const longitudes = places.map(([longitude]) => longitude).sort((a, b) => a - b);
  const gaps = longitudes.map((west, index) => (longitudes[index + 1] ?? longitudes[0] + 360) - west);
  const widest = Math.max(...gaps);
  const centre = longitudes[gaps.indexOf(widest)] + widest / 2 + 180;
  const coordinates = places.flatMap(([longitude, latitude]) =>
    [-SURROUNDINGS, SURROUNDINGS].map((offset) => [longitude + offset, Math.max(-89, Math.min(89, latitude + offset))]),
  );
  const [x, y] = [width * 0.07, height * 0.09];
  return geoNaturalEarth1()
    .rotate([widest < 150 ? -10 : -centre, 0])
    .fitExtent(
      [
        [x, y],
        [width - x, height - y],
      ],
      { type: "MultiPoint", coordinates },
    )
    .clipExtent([
      [-2, -2],
      [width + 2, height + 2],
    ]);
}

/**
 * @param {RegionView} view
 * @returns {Point[]} its longitude and latitude, if it has them
 */
export function placeOf({ region }) {
  return hasCoordinates(region) ? [[region.longitude ?? 0, region.latitude ?? 0]] : [];
}

/**
 * Puts each marker on the free spot nearest to its region. Regions without coordinates go to the bottom edge, or into a
 * ring if there is no map.
 * @param {RegionView[]} regions
 * @param {import("d3-geo").GeoProjection | null} projection
 * @param {number} width
 * @param {number} height
 */
export function placeMarkers(regions, projection, width, height) {
  /** @type {(Box & { view: RegionView, home: Point | null })[]} */
  const markers = [];
  regions.forEach((view, index) => {
    const home = placeOf(view).map((place) => projection?.(place))[0] ?? null;
    const turn = (index / regions.length - 0.25) * 2 * Math.PI;
    const radius = regions.length > 1 ? 0.34 : 0;
    const ring = [width * (0.5 + radius * Math.cos(turn)), height * (0.5 + radius * Math.sin(turn))];
    const [x, y] = home ?? (projection ? [60, height - MARKER_HEIGHT] : ring);
    const markerWidth = Math.min(150, 38 + 7.5 * view.region.code.length);
    const isFree = (/** @type {Point} */ at) =>
      Math.abs(at[0] - width / 2) < (width - markerWidth) / 2 &&
      Math.abs(at[1] - height / 2) < (height - MARKER_HEIGHT) / 2 &&
      !markers.some((other) => overlap(other, { at, width: markerWidth, height: MARKER_HEIGHT }));
    markers.push({ view, home, width: markerWidth, height: MARKER_HEIGHT, at: spiral(x, y).find(isFree) ?? [x, y] });
  });
  return markers;
}

/**
 * The links whose labels cover no marker and no earlier label.
 * @template {{ label: string, middle: number[] }} T
 * @param {T[]} links
 * @param {Box[]} markers
 */
export function withRoomForLabel(links, markers) {
  const taken = [...markers];
  return links.filter(({ label, middle: [x, y] }) => {
    /** @type {Box} */
    const box = { at: [x, y], width: 6.5 * label.length, height: 10 };
    return !taken.some((other) => overlap(other, box)) && taken.push(box);
  });
}

/**
 * @param {Box} a
 * @param {Box} b
 */
function overlap(a, b) {
  const [x, y] = [0, 1].map((axis) => Math.abs(a.at[axis] - b.at[axis]) - MARGIN);
  return x < (a.width + b.width) / 2 && y < (a.height + b.height) / 2;
}

/**
 * Points at growing distances, evenly spread by the golden angle.
 * @param {number} x
 * @param {number} y
 * @returns {Point[]}
 */
function spiral(x, y) {
  return Array.from({ length: 800 }, (_, step) => {
    const [distance, angle] = [8 * Math.sqrt(step), step * 2.4];
    return [x + distance * Math.cos(angle), y + distance * Math.sin(angle)];
  });
}

/**
 * A curve that bends upwards, and its middle.
 * @param {Point} a
 * @param {Point} b
 */
export function arc(a, b) {
  const [[x1, y1], [x2, y2]] = a[0] < b[0] ? [a, b] : [b, a];
  const along = (/** @type {number} */ bend) => [(x1 + x2) / 2 + (y2 - y1) * bend, (y1 + y2) / 2 - (x2 - x1) * bend];
  return { path: `M${x1},${y1}Q${along(0.16)} ${x2},${y2}`, middle: along(0.08) };
}
