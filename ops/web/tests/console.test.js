// Drives the console against the fleet that tests-integration/tests/it/console.rs starts. The tests run in order, and the
// later ones take the fleet apart.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";
import {
  assertAccessible,
  browser,
  card,
  causeway,
  complaints,
  context,
  eventually,
  open,
  origin,
  page,
  row,
  see,
  tile,
  tokenFragment,
} from "./browser.js";

const { FLEET_DIR, SOCKET, LAPTOP_KEY } = process.env;
const HOSTILE_REASON = "<img src=x onerror=alert(1)>";
const RATE = /[1-9][\d.]* kB\/s/;

const verdict = page.locator(".verdict");
const freshness = page.locator(".freshness");
const focused = page.locator(":focus");
const button = (name) => page.getByRole("button", { name, exact: true });
const link = (name) => page.getByRole("link", { name, exact: true });

/** Removes the browser's own reports of responses with this status. */
function expectStatus(status) {
  complaints.push(...complaints.splice(0).filter((text) => !text.includes(`status of ${status}`)));
}

/** Each step starts where the last one ended, so a failure skips the rest. */
function step(name, run) {
  test(name, async (t) => {
    if (failed) {
      return t.skip("an earlier step failed");
    }
    failed = true;
    await run();
    assert.deepEqual(complaints, []);
    failed = false;
  });
}

let failed = false;
after(() => browser.close());

step("the console asks for its token, and takes it out of the URL", async () => {
  await page.goto(origin);
  await see(page.locator("main"), /needs its token/);
  await page.getByLabel("URL or token").fill("0123");
  await page.keyboard.press("Enter");
  await see(page.locator("main"), /token is not valid/);
  await page.getByLabel("URL or token").and(focused).waitFor();
  expectStatus(401);

  await page.goto(`${origin}/${tokenFragment}`);
  await see(freshness, /Live via a-1/);
  assert.equal(page.url(), `${origin}/#/`);

  const second = await context.newPage();
  await second.goto(`${origin}/#/nodes`);
  await see(second.locator("h1"), /Nodes/);
  await second.close();
});

step("the overview shows health, regions and live traffic", async () => {
  await see(verdict, /Healthy/);
  await see(tile("Nodes up"), /3 of 3/);
  await see(tile("Voters that may fail"), /1 of 3/);
  await see(tile("Clients"), /Clients 28 /);
  await see(card("Traffic").locator("dd").first(), RATE);
  await page.locator(".land").waitFor();
  await eventually(async () => assert.equal(await page.locator(".link.up").count(), 3));

  // All three regions have the same coordinates.
  const boxes = await Promise.all((await page.locator(".marker").all()).map((marker) => marker.boundingBox()));
  assert.equal(boxes.length, 3);
  for (const [index, a] of boxes.entries()) {
    assert(boxes.slice(0, index).every((b) => Math.abs(a.x - b.x) >= a.width || Math.abs(a.y - b.y) >= a.height));
  }

  const drawing = () =>
    card("Traffic")
      .locator("canvas")
      .evaluate((canvas) => canvas.toDataURL());
  const before = await drawing();
  await eventually(async () => assert((await drawing()) !== before, "the chart does not move"));
  await assertAccessible();

  await page.getByRole("link", { name: /\(b\): 1 of 1 node up/ }).click();
  await see(card("Region b").locator("tbody .name"), /^b-1$/);
});

step("nodes have versions, certificates, probes and a matrix", async () => {
  await link("Show all nodes").click();
  const version = (await causeway("--version")).match(/\d+\.\d+\.\d+/)[0];
  await see(row("All nodes", "c-1"), new RegExp(`Verified (Leader|Voter) ${version}\\S* .* left 2 of 2 pass`));
  for (const source of ["Client probes", "Mesh links"]) {
    await button(source).click();
    await button(source).and(page.locator("[aria-pressed=true]")).waitFor();
    await eventually(async () => assert.equal(await page.getByRole("gridcell", { name: /^[\d.]+$/ }).count(), 6));
  }
  await assertAccessible();
  await link("c-1").click();
  await see(card("Probes by other nodes"), /a-1 Passed .* b-1 Passed/);
  await see(card("Details"), /ID [0-9a-f]{16} .* Expires/);
});

step("clients are ranked, paged and searched, and their names stay text", async () => {
  await open("clients", /Clients/);
  await see(card("Top talkers").locator("tbody .name"), /^(laptop b-1 <script>|<script> c-1 laptop) /);
  await see(row("Top talkers", "<script>"), /<b>bob<\/b> · acme c-1/);
  await button("Next").click();
  await see(page.locator(".pager"), /26–28 of 28/);
  await eventually(async () => assert.equal(await card("Top talkers").locator("tbody tr").count(), 3));

  for (const [search, found] of [
    ["<SCR", /^<script>$/],
    ["nobody", /^$/],
    [LAPTOP_KEY.slice(30, 42), /^laptop$/],
    ["nobody", /^$/],
    [`${LAPTOP_KEY.slice(8, 18)}…`, /^laptop$/],
  ]) {
    await page.getByRole("searchbox").fill(search);
    await see(page.locator("tbody .name").first(), found);
  }
  await assertAccessible();
  assert.equal(await page.locator("main script, main small b").count(), 0);
});

step("the search follows the history, and survives a visit to a client", async () => {
  const [search, typed] = [page.getByRole("searchbox"), await page.getByRole("searchbox").inputValue()];
  await page.evaluate(() => location.assign("#/clients?search=nobody"));
  await eventually(async () => assert.equal(await search.inputValue(), "nobody"));
  await search.focus();
  await page.goBack();
  await eventually(async () => assert.equal(await search.inputValue(), typed));
  await link("laptop").click();
  await link("‹ Clients").click();
  await eventually(async () => assert.equal(await search.inputValue(), typed));
});

step("the focus stays on a row that moves, and Back and a reload keep the scroll position", async () => {
  let reversed = false;
  await page.route("**/api/clients?*", async (route) => {
    const json = await (await route.fetch()).json();
    json.clients.sort((a, b) => (reversed ? -1 : 1) * a.name.localeCompare(b.name) || a.key.localeCompare(b.key));
    await route.fulfill({ json });
  });
  await open("clients", /Clients/);
  const names = card("Top talkers").locator("tbody td:first-child .name");
  await see(names, / laptop$/);
  await link("laptop").focus();
  reversed = true;
  await see(names, /^laptop /);
  await see(focused, /^laptop$/);
  await page.unrouteAll({ behavior: "wait" });

  const isAt = (position) => eventually(async () => assert.equal(await page.evaluate("scrollY"), position));
  await page.keyboard.press("Shift");
  await page.evaluate(() => scrollTo(0, 400));
  await page.waitForFunction(() => history.state?.scrollY === 400);
  await page.evaluate(() => location.assign("#/nodes"));
  await see(page.locator("h1"), /Nodes/);
  await isAt(0);
  await page.goBack();
  await isAt(400);
  await page.reload();
  await isAt(400);
});

step("a client has its RTT, queue delay and drops, also after a reload", async () => {
  await link("laptop").click();
  await page.reload();
  await see(page.locator("h1"), /laptop/);
  await see(tile("RTT"), /\d [mµ]s to b-1/);
  await see(card("Diagnosis"), /It (is connected|has a connection)/);
  await see(tile("Queue delay"), /\d [mµ]s/);
  await see(row("Dropped packets", "unknown_dest"), /not connected.* – 1$/);
  await see(card("Traffic").locator("dd").last(), RATE);
  await assertAccessible();
});

step("the path between two clients is drawn hop by hop", async () => {
  await link("Trace a path from here").click();
  const trace = async (to) => {
    await page.getByLabel("To", { exact: true }).fill(to);
    await button("Trace").click();
  };
  assert.equal(await page.getByLabel("From", { exact: true }).inputValue(), "laptop");
  await page.getByLabel("To", { exact: true }).fill("<script>");
  await button("Reverse").click();
  await see(card("Route"), /Delivered <script> .* laptop/);
  await page.goBack();
  await eventually(async () => assert.equal(await page.getByLabel("From", { exact: true }).inputValue(), "laptop"));
  await trace("<script>");
  await see(card("Route"), /Delivered laptop .* b-1 .* Forward .* RTT c-1 .* Deliver .* <script>/);
  await assertAccessible();
  await trace(`nodekey:${"1".repeat(64)}`);
  await see(card("Route"), /Not delivered .* Drop: unknown_dest .* not reached .* not connected/);
  await trace("nobody");
  await see(card("Route"), /no connected client is named "nobody"/);
  await open("client?key=nobody", /nobody/);
  await see(page.locator("main"), /Not connected/);
  expectStatus(404);
});

step("a refused client is listed with its reason", async () => {
  await open("clients", /Clients/);
  await see(card("Refused logins").locator("tbody"), /listed The key .* deny_file c-1 1 .* ago$/);
  await card("Refused logins").getByRole("link").first().click();
  await see(page.locator("main"), /Refused logins .* deny_file .* nodekey:[0-9a-f]{64} Not connected/);
  await see(card("Diagnosis"), /It was refused by c-1: .* remove it from deny_file/);
});

step("a single self-signed node shows its DERP map and that it is open, and no voters", async () => {
  await page.route("**/api/fleet?*", async (route) => {
    const json = await (await route.fetch()).json();
    json.nodes.length = 1;
    json.health.map_links = [
      { network: "acme", server: "headscale", address: "192.0.2.1", state: "dead", served: "behind", no_working_entry: true },
      { network: "lab", server: "tailscale", state: "alive", served: "current", no_failover_because: "it has one relay" },
    ];
    json.nodes[0].region.latitude = null;
    json.nodes[0].stats.certificate.expires_us = Date.UTC(9999, 0) * 1000;
    await route.fulfill({ json });
  });
  await open("", /Healthy/);
  await see(page.locator("main"), /^(?!.*Voters).* Uptime .* Anyone can relay through a-1\./);
  await see(card("Map delivery").locator("tbody"), /acme Headscale 192\.0\.2\.1 Dead Behind No working relay No/);
  await see(page.locator("main"), /^(?!.*is not assured).* network acme have no working relay /);
  await see(card("DERP map").locator("tbody"), /^a-1\.causeway\.test 127\.\S+ \S+ 901 \d+ \d+ /);
  await open("node?name=a-1", /a-1/);
  await see(card("Details"), /Certificate Does not expire Maintenance/);
  await page.unrouteAll({ behavior: "wait" });
});

step("the advice is that of the commands", async () => {
  const status = await causeway("--socket", SOCKET, "status");
  const [, noLink] = status.match(/note: no (link reports .*)/);
  await open("nodes", /Nodes/);
  await see(card("DERP map").locator("footer"), new RegExp(`^No ${noLink.replaceAll("`", "")}`));

  await page.route("**/api/fleet?*", async (route) => {
    const json = await (await route.fetch()).json();
    json.nodes[0].stats.open = true;
    json.notes = [{ code: "machines_refused", message: "3 machines are refused" }];
    json.health.map_links = [
      { network: "acme", server: "headscale", state: "alive", served: "current", no_failover_because: "it is not managed" },
      { network: "lab", server: "tailscale", state: "alive", served: "current", failover: true, silent: ["b-1"] },
    ];
    await route.fulfill({ json });
  });
  await open("", /Healthy/);
  await see(page.locator("main"), /Anyone can relay through .*\. causeway policy apply restricts that\./);
  await see(card("Map delivery"), /no answer from b-1\. If a silent relay is running.* causeway link --no-failover/);
  await see(
    page.locator("main"),
    /1 note about clients .* 3 machines are refused .* acme is not assured, because it is not managed/,
  );

  await page.setViewportSize({ width: 390, height: 720 });
  await eventually(async () => assert((await row("Regions", "").first().boundingBox()).y < 620, "no region on the first screen"));
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.unrouteAll({ behavior: "wait" });
});

step("usage and budgets are listed", async () => {
  await open("usage", /Usage/);
  await see(row("Relayed payload", "<script>"), /derp \d+ % 0 B [1-9][\d.]* [kM]B/);
  await see(row("Egress budgets", "b-1"), /OK 0 % of 100 GB [1-9][\d.]* [kM]B/);
  const [download] = await Promise.all([page.waitForEvent("download"), button("Download CSV").click()]);
  const columns = (csv) =>
    csv
      .replaceAll(/,\d+,\d+$/gm, "")
      .split("\n")
      .sort();
  const printed = await causeway("--socket", SOCKET, "usage", "--by", "machine", "--csv");
  assert.deepEqual(columns(await readFile(await download.path(), "utf8")), columns(printed));
  await button("Network").click();
  await see(card("Relayed payload").locator("tbody"), /^acme 100 %/);
  await assertAccessible();
});

step("the keyboard reaches the views, the matrix and the theme", async () => {
  const tabTo = async (target) => {
    for (let presses = 0; (await target.and(focused).count()) === 0; presses++) {
      assert(presses < 40, `Tab does not reach ${target}`);
      await page.keyboard.press("Tab");
    }
    assert.equal(await focused.evaluate((element) => getComputedStyle(element).outlineStyle), "solid");
  };
  await page.reload();
  await tabTo(link("Nodes"));
  await page.keyboard.press("Enter");
  await page.locator("main:focus").waitFor();
  await tabTo(page.getByRole("gridcell"));
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("End");
  await see(page.locator(".readout"), /b-1 → c-1: [\d.]+ [mµ]s/);

  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.emulateMedia({ colorScheme: "dark" });
  const dark = await background();
  assert.notEqual(dark, light);
  await button("System theme").press("Enter");
  assert.equal(await background(), light);
  await button("Light theme").press("Space");
  await page.emulateMedia({ colorScheme: "light" });
  assert.equal(await background(), dark);
});

step("a drained node is shown as maintenance, and in the timeline", async () => {
  await causeway("--socket", SOCKET, "node", "drain", "a-1", "--why", HOSTILE_REASON);
  await see(row("All nodes", "a-1"), new RegExp(`Maintenance Lease taken .* ago: ${HOSTILE_REASON.replace(/[()]/g, "\\$&")}`));
  await open("", /In maintenance/);
  await see(card("Health checks"), /Maintenance node_maintenance .* About this check/);
  await eventually(async () => assert.equal(await page.locator("main .failure, main .broken").count(), 0));

  await causeway("--socket", SOCKET, "node", "undrain", "a-1");
  await open("events", /Events/);
  await see(card("Timeline"), /Operator action .*undrain.* Operator action .*drain.* Started/i);
  await assertAccessible();
  await button("Membership").click();
  await see(card("Timeline"), /^(?!.*Operator action).*Started/);
});

step("the console carries on when its own node is killed", async () => {
  // A node that dies while it holds a lease counts as maintenance.
  await open("node?name=a-1", /a-1/);
  await see(card("Details"), /No lease/);
  await open("", /Healthy/);
  await see(freshness, /Live via a-1/);
  await causeway("dev", "kill", "a-1", "--dir", FLEET_DIR);
  await see(freshness, /Live via [bc]-1/);
  await see(verdict, /Failing/);
  await see(card("Health checks"), /^(?!.*Remedy).*node_unreachable .* start it/);
  await page.locator(".findings li", { hasText: "node_unreachable" }).getByText("About this check").click();
  await see(card("Health checks"), /Failure node_unreachable .*a-1.* Cause .* Remedy Start it/);
  await see(tile("Voters that may fail"), /0 of 3/);
  await page.getByRole("link", { name: /\(a\): 0 of 1 node up/ }).waitFor();
  await assertAccessible();

  await open("nodes", /Nodes/);
  await see(row("All nodes", "a-1"), /Down/);
  await see(page.locator(".matrix tbody tr").nth(1), /^b-1 ×/);
  await open("node?name=a-1", /a-1/);
  await see(page.locator("main"), /^(?!.*yet).*Down/);
  await open("clients", /Clients/);
  await see(card("Top talkers"), /no answer from a-1.* laptop/);
  await open("events?show=health", /Events/);
  await see(card("Timeline"), /Failure node_unreachable a-1/);
});

step("every view fits a phone", async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  for (const [route, title] of [
    ["", /Failing/],
    ["nodes", /Nodes/],
    ["node?name=a-1", /a-1/],
    ["clients", /Clients/],
    [`client?key=${LAPTOP_KEY}`, /laptop/],
    ["path?from=laptop&to=%3Cscript%3E", /Path/],
    ["usage", /Usage/],
    ["events", /Events/],
  ]) {
    await open(route, title);
    // Cards clip their content, so they are measured as well.
    const tooWide = await page
      .locator("html, .card, .tile")
      .evaluateAll((elements) =>
        elements
          .filter((element) => element.scrollWidth > element.clientWidth)
          .map((element) => element.ariaLabel ?? element.tagName),
      );
    assert.deepEqual(tooWide, [], route);
  }

  await open("clients", /Clients/);
  for (const [name, client, node] of [
    ["Top talkers", "laptop", "b-1"],
    ["Refused logins", "", "c-1"],
  ]) {
    const cell = row(name, client).getByRole("link", { name: node, exact: true });
    const { x, width } = await cell.boundingBox();
    assert(x + width <= page.viewportSize().width, `the node is off the screen in ${name}`);
  }
});

step("without any node, every verdict is unknown, and the last data shows its age", async () => {
  await open("path?from=laptop&to=%3Cscript%3E", /Path/);
  await see(card("Route"), /Delivered/);
  await Promise.all(["b-1", "c-1"].map((node) => causeway("dev", "kill", node, "--dir", FLEET_DIR)));
  await see(page.getByRole("banner"), /\d+ s old via [bc]-1 This data is stale\. No known node/);
  await see(card("Route"), /^Route Nothing to show/);
  assert.equal(await page.title(), "Unknown · Path · Causeway");
  await open("nodes", /Nodes/);
  await see(row("All nodes", "b-1"), /Unknown/);
  await open("", /Unknown/);
  await see(page.locator("main"), /^Unknown .* causeway doctor from outside\. Nothing to show/);
  await assertAccessible();

  await causeway("dev", "start", "a-1", "--dir", FLEET_DIR);
  await see(freshness, /Live via a-1/);
  await open("", /Failing/);
  await see(tile("Voters that may fail"), /No quorum settings cannot be changed$/);
  expectStatus(404);
  expectStatus(502);
});
