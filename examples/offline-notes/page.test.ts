// Tests the page in Chromium. If SCREENSHOT names a file, the test saves a picture of the page there.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { after, test, type TestContext } from "node:test";
import { chromium, type Page } from "playwright-core";
import { startSite } from "./site.ts";

const untilShown = (page: Page, texts: string[]) =>
  page.waitForFunction((json) => JSON.stringify([...document.querySelectorAll("textarea")].map((it) => it.value)) === json, JSON.stringify(texts));

/** Waits until the page shows a merge that includes a version with this label. Returns the texts of all versions. */
async function mergedVersions(page: Page, label: string): Promise<string[]> {
  await page.getByText(label).waitFor();
  return (await page.locator("aside pre").allTextContents()).sort();
}

const executablePath = process.env.CHROMIUM ?? execSync("command -v chromium", { encoding: "utf8" }).trim();
const browser = await chromium.launch({ executablePath });
after(() => browser.close());

/** Opens the windows of two devices, with a new cluster. The test fails if a page throws an error. */
async function openWindows(t: TestContext) {
  const site = await startSite();
  const profile = await browser.newContext({ viewport: { width: 620, height: 460 } });
  const errors: Error[] = [];
  profile.on("weberror", (it) => errors.push(it.error()));
  t.after(async () => {
    await profile.close();
    await site.stop();
    assert.deepEqual(errors, []);
  });
  const [phone, laptop] = [await profile.newPage(), await profile.newPage()];
  await Promise.all([phone.goto(site.phone), laptop.goto(site.laptop)]);
  return { site, phone, laptop };
}

async function createNote(page: Page, text: string): Promise<void> {
  await page.getByText("New note").click();
  await page.getByRole("textbox").last().fill(text);
}

const select = (page: Page, start: number, end: number) =>
  page.getByRole("textbox").evaluate((area: HTMLTextAreaElement, [start, end]) => (area.focus(), area.setSelectionRange(start, end)), [start, end] as const);

test("two windows edit concurrently, show what they merge, and converge", async (t) => {
  const { site, phone, laptop } = await openWindows(t);
  await phone.getByText("uses node a at").waitFor();
  await laptop.getByText("uses node b at").waitFor();
  for (const text of ["milk", "call Ada"]) await createNote(phone, text);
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
});

test("a merge on both sides of the cursor or the selection does not change what the next keystroke replaces", async (t) => {
  const { site, phone, laptop } = await openWindows(t);
  await createNote(phone, "milk");
  await untilShown(laptop, ["milk"]);
  const surroundOnLaptop = async (before: string, text: string, after: string) => {
    await laptop.getByLabel("Work offline").check();
    await laptop.getByRole("textbox").fill(before + text);
    await laptop.getByRole("textbox").fill(before + text + after);
    await laptop.getByLabel("Work offline").uncheck();
    await untilShown(phone, [before + text + after]);
  };

  await select(phone, 2, 2);
  await surroundOnLaptop("(", "milk", ")");
  await phone.keyboard.type("-");
  assert.equal(await phone.getByRole("textbox").inputValue(), "(mi-lk)");
  await untilShown(laptop, ["(mi-lk)"]);

  await select(phone, 0, "(mi-lk)".length);
  await surroundOnLaptop("<", "(mi-lk)", ">");
  await phone.keyboard.type("tea");
  for (const page of [phone, laptop]) await untilShown(page, ["<tea>"]);

  // A second window of the phone stores an edit, and the first window gets a keystroke before it learns of that edit.
  await phone.getByLabel("Work offline").check();
  await phone.evaluate(() => (window.onstorage = null));
  const second = await phone.context().newPage();
  await second.goto(site.phone);
  await second.getByRole("textbox").fill("<tea> jam");
  await untilShown(laptop, ["<tea> jam"]);
  await select(phone, 1, 1);
  await phone.keyboard.type("+");
  await phone.getByLabel("Work offline").uncheck();
  await untilShown(laptop, ["<+tea> jam"]);
});

test("with full storage, an edit stays in its window as not saved until a delete makes room", async (t) => {
  const { phone, laptop } = await openWindows(t);
  const [large, edited] = ["x".repeat(20_000), "milk" + "!".repeat(1000)];
  for (const text of ["milk", large]) await createNote(phone, text);
  await untilShown(laptop, ["milk", large]);
  await phone.getByText("Saved on this device").first().waitFor({ state: "detached" });
  await laptop.close();
  const fillStorage = (freeCharacters: number) =>
    phone.evaluate((free) => {
      let length = 0;
      for (let step = 1 << 23; step >= 1; step /= 2) {
        try {
          localStorage.setItem("filler", "x".repeat(length + step));
          length += step;
        } catch {}
      }
      localStorage.setItem("filler", "x".repeat(length - free));
    }, freeCharacters);

  await fillStorage(0);
  await phone.getByRole("textbox").first().fill(edited);
  assert.match(await phone.locator("small").first().innerText(), /^Not saved/);
  await phone.getByText("New note").click();
  assert.match(await phone.getByRole("alert").innerText(), /not saved/);
  await untilShown(phone, [edited, large]);

  await fillStorage(200);
  await phone.getByRole("button", { name: "Delete" }).last().click();
  await phone.getByText("Synced").waitFor();
  await phone.reload();
  await untilShown(phone, [edited]);
});
