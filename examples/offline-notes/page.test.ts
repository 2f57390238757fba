// Tests the page in Chromium. If SCREENSHOT names a file, the test saves a picture of the page there.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { test } from "node:test";
import { chromium, type Page } from "playwright-core";
import { startSite } from "./site.ts";

const untilShown = (page: Page, texts: string[]) =>
  page.waitForFunction((json) => JSON.stringify([...document.querySelectorAll("textarea")].map((it) => it.value)) === json, JSON.stringify(texts));

/** Waits until the page shows a merge that includes a version with this label. Returns the texts of all versions. */
async function mergedVersions(page: Page, label: string): Promise<string[]> {
  await page.getByText(label).waitFor();
  return (await page.locator("aside pre").allTextContents()).sort();
}

test("two windows edit concurrently, show what they merge, and converge", async (t) => {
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
  await phone.getByText("uses node a at").waitFor();
  await laptop.getByText("uses node b at").waitFor();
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

  // The phone's edit outlasts its window.
  await phone.goto(site.phone);
  await phone.getByLabel("Work offline").uncheck();
  await phone.getByText("Saved on this device").waitFor({ state: "detached" });
  await phone.getByText("Caught up").waitFor();
  await laptop.getByLabel("Work offline").uncheck();
  assert.deepEqual(await mergedVersions(laptop, "Unsent on the laptop"), ["milk\neggs", "tea\nmilk"]);
  for (const page of [phone, laptop]) await untilShown(page, ["tea\nmilk\neggs"]);

  await phone.getByLabel("Hold writes").check();
  await phone.getByRole("textbox").fill("tea\nmilk\neggs\njam");
  await phone.getByText("Holding a write").waitFor();
  await laptop.getByRole("textbox").fill("milk\neggs");
  await laptop.getByText("Synced").waitFor();
  await phone.getByLabel("Hold writes").uncheck();
  for (const page of [phone, laptop]) {
    assert.deepEqual(await mergedVersions(page, "Sibling 2"), ["milk\neggs", "tea\nmilk\neggs\njam"]);
    await untilShown(page, ["milk\neggs\njam"]);
  }
  await phone.screenshot({ path: process.env.SCREENSHOT });
  assert.deepEqual(errors, []);
});
