import { html } from "htm/preact";

const CIRCLE = "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18";

/** Strokes on a grid of 24 by 24. The first five are the tones. */
const PATHS = {
  ok: `${CIRCLE}M8.2 12.3l2.6 2.6 5-5.4`,
  warning: "M12 3.5 2.5 20h19zM12 10v4.2M12 17v.1",
  failure: "M8.3 3h7.4L21 8.3v7.4L15.7 21H8.3L3 15.7V8.3zM9 9l6 6M15 9l-6 6",
  maintenance:
    "M7 3.5h10A3.5 3.5 0 0 1 20.5 7v10a3.5 3.5 0 0 1-3.5 3.5H7A3.5 3.5 0 0 1 3.5 17V7A3.5 3.5 0 0 1 7 3.5M10 9v6M14 9v6",
  info: `${CIRCLE}M12 11v5M12 8v.1`,
  globe: `${CIRCLE}M3 12h18M12 3c-5 5-5 13 0 18M12 3c5 5 5 13 0 18`,
  server: "M4 4h16v7H4zM4 13h16v7H4zM7.5 7.5h.1M7.5 16.5h.1",
  laptop: "M5 5h14v10H5zM2.5 19h19",
  bars: "M5 20v-7M12 20V4M19 20V9",
  clock: `${CIRCLE}M12 7.5V12l3 2`,
  person: "M12 4a4 4 0 1 0 0 8 4 4 0 0 0 0-8M5 20c1-6 13-6 14 0",
  search: "M11 4a7 7 0 1 0 0 14 7 7 0 0 0 0-14M16 16l4.5 4.5",
  lock: "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3",
  swap: "M4 8h15l-4-4M20 16H5l4 4",
  system: `${CIRCLE}M12 3v18M12 8h7.5M12 12h9M12 16h7.5`,
  light: "M12 8a4 4 0 1 0 0 8 4 4 0 0 0 0-8M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1.4 1.4M17.6 17.6 19 19M5 19l1.4-1.4M17.6 6.4 19 5",
  dark: "M20 14.5A8.5 8.5 0 0 1 9.5 4 8.5 8.5 0 1 0 20 14.5",
};

/** @param {{ name: keyof typeof PATHS, label?: string }} props without a label, it is decoration */
export function Icon({ name, label }) {
  return html`<svg class="icon" viewBox="0 0 24 24" role=${label && "img"} aria-label=${label} aria-hidden=${!label}>
    <path d=${PATHS[name]} />
  </svg>`;
}
