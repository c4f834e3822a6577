// Copies the published files of the console's libraries from node_modules to vendor/, which is committed so that building
// needs no Node.js. With --check, it only compares.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";

/** For each package, the files that the browser loads, by their names in vendor/. */
const PACKAGES = {
  "@fontsource-variable/inter": { "inter.woff2": "files/inter-latin-wght-normal.woff2" },
  "d3-array": { "d3-array.js": "dist/d3-array.min.mjs" },
  "d3-geo": { "d3-geo.js": "dist/d3-geo.min.mjs" },
  htm: { "htm.js": "dist/htm.module.js", "htm-preact.js": "preact/index.module.js" },
  // Part of d3-array's bundle.
  internmap: {},
  preact: { "preact.js": "dist/preact.module.js", "preact-hooks.js": "hooks/dist/hooks.module.js" },
  "topojson-client": { "topojson-client.js": "dist/topojson-client.min.js" },
  uplot: { "uplot.js": "dist/uPlot.esm.js", "uplot.css": "dist/uPlot.min.css" },
  "world-atlas": { "countries-110m.json": "countries-110m.json" },
};

process.chdir(import.meta.dirname);
const wanted = new Map();
let notices =
  "The web console of Causeway includes the following software. Its map is made with Natural Earth (public domain).\n";
for (const [name, files] of Object.entries(PACKAGES)) {
  const read = (file) => readFileSync(`node_modules/${name}/${file}`);
  for (const [copy, original] of Object.entries(files)) {
    wanted.set(copy, read(original));
  }
  const { version, license } = JSON.parse(read("package.json"));
  notices += `\n== ${name} ${version} (${license})\n\n${read("LICENSE").toString().trimEnd()}\n`;
}
wanted.set("LICENSES.txt", Buffer.from(notices));

if (process.argv.includes("--check")) {
  const present = readdirSync("vendor");
  const matches = (file) => present.includes(file) && wanted.get(file)?.equals(readFileSync(`vendor/${file}`));
  const stale = [...new Set([...present, ...wanted.keys()])].filter((file) => !matches(file));
  if (stale.length > 0) {
    console.error(`ops/web/vendor does not match package-lock.json (${stale.join(", ")}): run \`npm run vendor\` in ops/web`);
    process.exitCode = 1;
  }
} else {
  rmSync("vendor", { recursive: true, force: true });
  mkdirSync("vendor");
  for (const [file, content] of wanted) {
    writeFileSync(`vendor/${file}`, content);
  }
}
