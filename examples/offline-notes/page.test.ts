// Tests the page in Chromium. If SCREENSHOT names a file, the test saves a picture of the page there.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { test } from "node:test";
import { chromium, type Page } from "playwright-core";
import { startSite } from "./site.js";

const untilShown = (page: Page, texts: string[]) =>
  page.waitForFunction((json) => JSON.stringify([...document.querySelectorAll("textarea")].map((it) => it.value)) === json, JSON.stringify(texts));

test("two windows go offline, edit and converge", async (t) => {
  const executablePath = process.env.CHROMIUM ?? execSync("command -v chromium", { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath });
  t.after(() => browser.close());
  const site = await startSite();
  t.after(site.stop);
  const profile = await browser.newContext({ viewport: { width: 620, height: 460 } });
  const errors: Error[] = [];
  profile.on("weberror", (it) => errors.push(it.error()));
  const [phone, laptop] = [await profile.newPage(), await profile.newPage()];
  await Promise.all([phone.goto(site.phone), laptop.goto(site.laptop)]);
  for (const text of ["milk", "call Ada"]) {
    await phone.getByText("New note").click();
    await phone.getByRole("textbox").last().fill(text);
  }
  await untilShown(laptop, ["milk", "call Ada"]);

  for (const page of [phone, laptop]) await page.getByLabel("Work offline").check();
  await phone.getByRole("textbox").first().fill("milk\neggs");
  await laptop.getByRole("textbox").first().fill("tea\nmilk");
  await laptop.getByText("Delete").last().click();
  await phone.getByText("Offline", { exact: true }).waitFor();
  await untilShown(phone, ["milk\neggs", "call Ada"]);
  await phone.screenshot({ path: process.env.SCREENSHOT });

  // The phone's edit outlasts its window.
  await phone.goto(site.phone);
  for (const page of [phone, laptop]) await page.getByLabel("Work offline").uncheck();
  for (const page of [phone, laptop]) await untilShown(page, ["tea\nmilk\neggs"]);
  assert.deepEqual(errors, []);
});
