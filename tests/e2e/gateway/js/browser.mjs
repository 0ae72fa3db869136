// Starts a headless browser from the PATH.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";

import { require } from "./programs.mjs";

/** @type {typeof import("puppeteer-core")} */
const puppeteer = require("puppeteer-core");

/** Neither browser may contact external hosts. Puppeteer disables their updates and telemetry. */
const BROWSERS = {
  chromium: /** @type {const} */ ({ browser: "chrome" }),
  "firefox-esr": /** @type {const} */ ({
    browser: "firefox",
    extraPrefsFirefox: { "network.dns.disabled": true, "network.captive-portal-service.enabled": false, "network.connectivity-service.enabled": false },
  }),
};
const CHROMIUM_FLAGS = [
  ...["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  ...(process.getuid?.() === 0 ? ["--no-sandbox"] : []),
];

/** @param {keyof typeof BROWSERS} name */
export function launch(name) {
  const executablePath = process.env.PATH?.split(":").map((folder) => join(folder, name)).find(existsSync);
  assert.ok(executablePath, `${name} is not on the PATH`);
  const args = name === "chromium" ? CHROMIUM_FLAGS : [];
  return puppeteer.launch({ ...BROWSERS[name], executablePath, args, acceptInsecureCerts: true, timeout: 90_000 });
}
