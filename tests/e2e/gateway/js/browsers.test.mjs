// The page of examples/web in Chromium and Firefox, through nginx with TLS, while connections are cut and nodes killed.
//
//     node tests/e2e/gateway/js/browsers.test.mjs target/debug [DIRECTORY_FOR_SCREENSHOTS]

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { launch } from "./browser.mjs";
import { built, freePort, Program, repository, scratch, until } from "./programs.mjs";
import { Proxy } from "./proxy.mjs";

/** @import { TestContext } from "node:test" */

const MARKUP = '<img src=x onerror="document.title=1"> & <b>tea</b>';
/** Writes the documented settings, and returns a function that starts nginx. @param {number} port @param {string} gateway */
function nginxAt(port, gateway) {
  const subject = ["-subj", "/CN=127.0.0.1", "-keyout", "web.key", "-out", "web.pem"];
  execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", ...subject], { cwd: scratch, stdio: "pipe" });
  const [, server] = readFileSync(join(repository, "docs/interop/browser.md"), "utf8").match(/^```nginx\n(.*?)^```$/ms) ?? [];
  const here = server.replace("listen 443", `listen 127.0.0.1:${port}`).replaceAll("127.0.0.1:8080", gateway);
  writeFileSync(join(scratch, "nginx.conf"), `daemon off; master_process off; pid nginx.pid; events {} http { access_log off; ${here} }`);
  return () => new Program("nginx", "-p", scratch, "-c", "nginx.conf", "-e", "stderr");
}

/** Opens the page, behind a proxy of its own. @param {TestContext} t @param {"chromium" | "firefox-esr"} name @param {number} port */
async function open(t, name, port) {
  const browser = await launch(name);
  const proxy = await Proxy.to(port);
  t.after(() => browser.close().finally(() => proxy.close()));
  const [page] = await browser.pages();
  const window = {
    name,
    page,
    proxy,
    /** The number of times that the page's stream was interrupted. */
    breaks: 0,
    /** @type {unknown[]} */
    errors: [],
    status: () => page.$eval("#status", (status) => status.textContent),
    items: () => page.$$eval("li", (rows) => rows.map((row) => (row.querySelector(":checked") ? "x " : "") + row.querySelector("span")?.textContent)),
    add: (/** @type {string} */ text) => page.type("#text", text).then(() => page.keyboard.press("Enter")),
  };
  page.on("console", (message) => (window.breaks += Number(message.text().startsWith("watching again"))));
  page.on("pageerror", (error) => window.errors.push(error));
  await page.goto(`https://127.0.0.1:${proxy.port}/`, { timeout: 60_000 });
  return window;
}

test("two browsers share a list", { timeout: 300_000 }, async (t) => {
  const web = new Program(built("examples/web"), "127.0.0.1:0", "web");
  const [, gateway] = await web.says(/Open http:\/\/(\S+)/);
  await web.says(/serves the list/);
  const port = await freePort();
  const startNginx = nginxAt(port, gateway);
  let nginx = startNginx();
  const windows = await Promise.all([open(t, "chromium", port), open(t, "firefox-esr", port)]);
  const [chromium, firefox] = windows;
  /** @type {string[]} */
  const list = [];
  const shows = async (/** @type {typeof chromium} */ window) => {
    let seen = {};
    const look = async () => isDeepStrictEqual((seen = [await window.status(), await window.items()]), ["Live", list]);
    await until(look, () => `${list} in ${window.name}, which shows ${seen}`);
  };
  const bothShow = () => Promise.all(windows.map(shows));
  await bothShow();
  for (const window of windows) window.breaks = 0;

  await t.test("the types of the page are those that the running service gives", () => {
    const show = ["contract", "show", "web.List", "--as", "ts", "--data-dir", "web"];
    const written = execFileSync(built("qmesh"), show, { cwd: scratch, encoding: "utf8" });
    assert.equal(written, readFileSync(join(repository, "examples/web/page/contract.ts"), "utf8"));
  });

  await t.test("each sees what the other adds, ticks off and removes, and text stays text", async () => {
    for (const [window, text] of /** @type {const} */ ([[chromium, "Oat milk"], [firefox, "a typo"], [firefox, MARKUP]])) {
      await window.add(text);
      list.push(text);
      await bothShow();
    }
    await firefox.page.click("li input");
    await chromium.page.click("li:nth-child(2) button");
    list.splice(0, 2, "x Oat milk");
    await bothShow();
    for (const { page } of windows) assert.equal(await page.$("li img, li b"), null);
  });

  for (const [window, other] of [windows, [firefox, chromium]]) {
    await t.test(`${window.name}: a call gets its answer across a cut, and the stream goes on`, async () => {
      window.proxy.loses = "down";
      // Unlike the page, this call is not retried.
      const answer = window.page.evaluate(`import("@qmesh/client").then(({ client }) =>
        client("web.List").add({ id: 2n ** 64n - ${list.length}n, text: "Before the cut in ${window.name}" }))`);
      list.push(`Before the cut in ${window.name}`);
      await shows(other);
      assert.equal((await window.items()).length, list.length - 1);
      window.proxy.isDown = true;
      window.proxy.cut();
      await until(async () => (await window.status()) === "Offline");
      await window.add("Typed offline");
      assert.equal(await window.status(), "Offline · 1 to save");
      window.proxy.isDown = false;
      assert.equal(await answer, null);
      list.push("Typed offline");
      await bothShow();
      assert.equal(window.breaks, 0);
    });
  }

  await t.test("the streams go on after nginx was killed", async () => {
    await nginx.stop("SIGKILL");
    for (const { status } of windows) await until(async () => (await status()) === "Offline");
    nginx = startNginx();
    await bothShow();
    assert.deepEqual(windows.map(({ breaks }) => breaks), [0, 0]);
  });

  await t.test("the list survives the death of the node that serves it, twice", async () => {
    for (const window of windows) {
      const server = () => window.page.$eval("#node", (node) => node.textContent);
      const dying = await server();
      const [, id] = [...web.output.matchAll(/serves the list. Try: kill -9 (\d+)/g)].at(-1) ?? [];
      process.kill(Number(id), "SIGKILL");
      await window.add(`After the death of ${dying}`);
      list.push(`After the death of ${dying}`);
      await bothShow();
      assert.notEqual(await server(), dying);
    }
  });

  await t.test("the pages go on after the death of the gateway", async () => {
    const [, id] = await web.says(/gateway is process (\d+)/);
    process.kill(Number(id), "SIGKILL");
    await firefox.add("Coffee");
    list.push("Coffee");
    await bothShow();
  });

  // Firefox reports each lost WebSocket as an error of the page.
  assert.deepEqual(windows.flatMap(({ errors }) => errors).filter((error) => !/^Error: .*connection to .*wss:/.test(String(error))), []);
  for (const { page, name } of process.argv[3] ? windows : []) {
    await page.screenshot({ path: `${join(process.argv[3], name)}.png`, fullPage: true });
  }
});
