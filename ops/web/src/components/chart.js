import { html } from "htm/preact";
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { clock, NONE } from "../format.js";
import { useSize } from "../hooks.js";
import { Card } from "./basics.js";

/** The shortest time axis. */
const MIN_SECONDS = 30;

/**
 * Series over time. The legend has the latest values, or those under the pointer.
 * @template {{ at_us: number }} T
 * @param {object} props
 * @param {string} props.title
 * @param {T[]} props.samples oldest first
 * @param {[string, (sample: T) => number | null][]} props.series
 * @param {(value: number) => string} props.format
 * @param {string} [props.note]
 */
export function Chart({ title, samples, series, format, note }) {
  const { ref, width, height } = useSize();
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const [pointed, setPointed] = useState(/** @type {number | null} */ (null));

  // A chart keeps its series and its format.
  useEffect(() => {
    if (ref.current && width > 0) {
      plot.current = new uPlot({ width, height, ...options(ref.current, series.length, format, setPointed) }, [], ref.current);
    }
    return () => plot.current?.destroy();
  }, [width, height]);

  // After every render, which also applies a new theme.
  useEffect(() => {
    plot.current?.setData([samples.map(({ at_us }) => at_us / 1e6), ...series.map(([, value]) => samples.map(value))]);
  });

  const shown = samples.at(pointed ?? -1);
  const aside = pointed !== null && shown ? clock(shown.at_us / 1000) : note;
  return html`<${Card} title=${title} aside=${html`<small>${aside}</small>`}>
    <dl class="legend">
      ${series.map(([label, read], index) => {
        const value = shown ? read(shown) : null;
        return html`<div><dt><i class="series-${index}" />${label}</dt><dd>${value === null ? NONE : format(value)}</dd></div>`;
      })}
    </dl>
    <div class="chart" ref=${ref} role="img" aria-label="Chart of the values above over time" />
  <//>`;
}

/**
 * @param {HTMLElement} element
 * @param {number} seriesCount
 * @param {(value: number) => string} format
 * @param {(index: number | null) => void} onPoint
 * @returns {Omit<uPlot.Options, "width" | "height">}
 */
function options(element, seriesCount, format, onPoint) {
  // A canvas cannot use the style sheet's colours, so they are read at each drawing.
  const colour = (/** @type {string} */ name) => () => getComputedStyle(element).getPropertyValue(name);
  const axis = { stroke: colour("--chart-text"), font: `11px ${getComputedStyle(element).fontFamily}`, ticks: { show: false } };
  const line = (/** @type {number} */ index) => {
    const stroke = colour(`--series-${index}`);
    const fill = index === 0 ? () => stroke().replace("rgb(", "rgba(").replace(")", ", 0.12)") : undefined;
    return {
      stroke,
      fill,
      width: 1.75,
      dash: [[], [7, 4], [2, 3]][index],
      points: { show: (/** @type {uPlot} */ { data }) => data[0]?.length === 1 },
    };
  };
  return {
    padding: [8, 28, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? null)] },
    scales: {
      x: {
        range: ({ data: [times = []] }) => {
          const last = times[times.length - 1] ?? Date.now() / 1000;
          return [Math.min(times[0] ?? last, last - MIN_SECONDS), last];
        },
      },
      y: { range: (_, _min, max) => [0, Math.max(2, max * 1.15)] },
    },
    axes: [
      {
        ...axis,
        size: 26,
        space: 58,
        incrs: [10, 15, 30, 60, 120],
        grid: { show: false },
        values: (_, ticks) => ticks.map((tick) => clock(tick * 1000)),
      },
      {
        ...axis,
        size: 68,
        space: 28,
        incrs: Array.from({ length: 15 }, (_, power) => [1, 2, 5].map((step) => step * 10 ** power)).flat(),
        grid: { stroke: colour("--chart-grid"), width: 1 },
        values: (_, ticks) => ticks.map((tick) => format(tick)),
      },
    ],
    series: [{}, ...Array.from({ length: seriesCount }, (_, index) => line(index))],
  };
}
