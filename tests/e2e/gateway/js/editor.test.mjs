// The page of examples/editor in two Chromium pages, while its nodes are killed.
//
//     node tests/e2e/gateway/js/editor.test.mjs target/debug [SCREENSHOT]

import assert from "node:assert/strict";
import process from "node:process";
import { test } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { launch } from "./browser.mjs";
import { built, Program, until } from "./programs.mjs";
import { qmesh } from "./replicas.mjs";

const MARKUP = "<b>Bob</b>";

test("two pages edit one text while nodes die", { timeout: 300_000 }, async (t) => {
  const example = new Program(built("examples/editor"), "127.0.0.1:0", "editor");
  const [browser, errors] = [await launch("chromium"), /** @type {unknown[]} */ ([])];
  t.after(() => browser.close());
  const [, address] = await example.says(/Open (http:\S+)/);
  await example.says(/store is process/);
  const open = async (/** @type {string} */ name) => {
    const page = await (await browser.createBrowserContext()).newPage();
    page.on("pageerror", (error) => errors.push(error));
    await page.goto(`${address}/?name=${encodeURIComponent(name)}`);
    return page;
  };
  const pages = [await open("Ada"), await open(MARKUP)];
  const [ada, bob] = pages;
  const expected = { status: "Live", text: "", online: [MARKUP, "Ada"], isLarge: false };
  const look = () => ({
    status: document.querySelector("#status")?.textContent,
    text: document.querySelector("textarea")?.value,
    online: Array.from(document.querySelectorAll("li"), (item) => item.textContent),
    isLarge: document.querySelector("textarea.large") !== null,
  });
  const show = async (/** @type {Partial<typeof expected>} */ change) => {
    Object.assign(expected, change);
    let seen = {};
    for (const page of pages) await until(async () => isDeepStrictEqual((seen = await page.evaluate(look)), expected), () => JSON.stringify({ seen, expected }));
  };
  const kill = (/** @type {string} */ name) => {
    const [, id] = [...example.output.matchAll(new RegExp(`${name} is process (\\d+)`, "g"))].at(-1) ?? [];
    process.kill(Number(id), "SIGKILL");
  };

  await show({});
  await ada.type("textarea", "Hello 👋 ");
  await show({ text: "Hello 👋 " });
  await bob.click("#flag");
  await show({ isLarge: true });

  for (const name of ["store", "gateway"]) {
    kill(name);
    await ada.$eval("textarea", (area) => area.setSelectionRange(area.value.length, area.value.length));
    await bob.$eval("textarea", (area) => area.setSelectionRange(0, 0));
    await Promise.all([ada.type("textarea", `without the ${name} `), bob.type("textarea", "» ")]);
    await show({ text: `» ${expected.text}without the ${name} ` });
  }
  if (process.argv[3]) await ada.screenshot({ path: `${process.argv[3]}.png` });

  await qmesh("editor", "map", "set", "flags", "large_text", "false");
  await show({ isLarge: false });
  await pages.pop()?.close();
  await show({ online: ["Ada"] });
  assert.deepEqual(errors, []);
});
