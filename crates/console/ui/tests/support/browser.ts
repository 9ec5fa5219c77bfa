// Headless Chromium. A page that throws, violates the content security policy or contacts another host fails its test.

import assert from "node:assert/strict";
import { existsSync, writeFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { delimiter, join } from "node:path";
import { test } from "node:test";
import axe from "axe-core";
import { type Browser, chromium, type LaunchOptions, type Locator, type Page } from "playwright-core";
import { directory, stopAll, TIMEOUT_MS } from "./processes";

let browser: Browser | undefined;

/** The Chromium on the `PATH`, or else the one that `cargo xtask peers` has unpacked. */
function findChromium(): LaunchOptions {
  const installed = (process.env.PATH ?? "")
    .split(delimiter)
    .map((it) => join(it, "chromium"))
    .find(existsSync);
  if (installed) return { executablePath: installed };
  const root = join(process.env.OTTLA_PEERS ?? "", "chromium");
  const architecture = `${process.arch === "arm64" ? "aarch64" : "x86_64"}-linux-gnu`;
  const libraries = [
    "usr/lib/chromium",
    `usr/lib/${architecture}`,
    `usr/lib/${architecture}/pulseaudio`,
    `lib/${architecture}`,
  ];
  const fonts = join(directory, "fonts.conf");
  writeFileSync(
    fonts,
    `<fontconfig><dir>${root}/usr/share/fonts</dir><dir>/usr/share/fonts</dir><cachedir>${directory}/fonts</cachedir>
    <include ignore_missing="yes">/etc/fonts/conf.d</include></fontconfig>`,
  );
  const env = {
    ...process.env,
    LD_LIBRARY_PATH: libraries.map((it) => join(root, it)).join(":"),
    FONTCONFIG_FILE: fonts,
  };
  return { executablePath: join(root, "usr/lib/chromium/chromium"), env };
}

export async function closeAll(): Promise<void> {
  await browser?.close();
  await stopAll();
}

export function browserTest(name: string, body: (page: Page) => Promise<void>): void {
  test(name, { timeout: 4 * TIMEOUT_MS }, async () => {
    const args = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];
    browser ??= await chromium.launch({ ...findChromium(), args });
    const context = await browser.newContext({ viewport: { width: 1360, height: 820 }, timezoneId: "Europe/Berlin" });
    context.setDefaultTimeout(TIMEOUT_MS);
    const [page, problems] = [await context.newPage(), [] as string[]];
    page.on("pageerror", (error) => problems.push(`${error.stack}`));
    page.on("dialog", (dialog) => problems.push(`a script opened a dialog: ${dialog.message()}`) && dialog.dismiss());
    page.on(
      "console",
      (message) => /Content Security Policy|Trusted/.test(message.text()) && problems.push(message.text()),
    );
    await context.route(
      (url) => url.hostname !== "127.0.0.1",
      (route) => problems.push(`request to ${route.request().url()}`) && route.abort(),
    );
    try {
      await body(page);
      assert.deepEqual(problems, []);
    } catch (error) {
      const text = page.isClosed() ? "" : await page.locator("body").innerText();
      console.error(`${page.url()}\n${problems.join("\n")}\n${text.slice(0, 2500)}`);
      throw error;
    } finally {
      await context.close();
    }
  });
}

/** Waits for visible text. */
export function see(scope: Page | Locator, text: string | RegExp): Promise<void> {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

export function click(scope: Page | Locator, name: string): Promise<void> {
  return scope
    .getByRole("button", { name, exact: true })
    .or(scope.getByRole("link", { name, exact: true }))
    .first()
    .click();
}

/** Fills in fields by the start of their labels. */
export async function fill(scope: Page | Locator, fields: Record<string, string>): Promise<void> {
  for (const [label, value] of Object.entries(fields)) {
    const control = scope.locator(`label:has(> span:text-is("${label}")) > :is(input, select, textarea)`);
    if ((await control.evaluate((it) => it.tagName)) === "SELECT") await control.selectOption({ label: value });
    else await control.fill(value);
  }
}

/** Fills in the open dialog, submits it, and returns the command that it showed. */
export async function submit(page: Page, fields: Record<string, string> = {}): Promise<string> {
  const dialog = page.getByRole("dialog");
  await dialog.waitFor();
  await fill(dialog, fields);
  const command = (await dialog.locator(".command code").allInnerTexts()).join();
  await dialog.locator("button[type=submit]").click();
  await dialog.waitFor({ state: "detached" });
  return command.replace(/ -b \S+/, "");
}

export async function downloaded(page: Page, action: () => Promise<unknown>): Promise<Buffer> {
  const [download] = await Promise.all([page.waitForEvent("download"), action()]);
  return readFile(await download.path());
}

/** Checks the current screen in both themes and at 400 px. If `OTTLA_SCREENSHOTS` names a directory, saves it there. */
export async function inspect(page: Page, name: string): Promise<void> {
  await page.locator(".loading").first().waitFor({ state: "detached" });
  await page.evaluate(axe.source);
  for (const [colorScheme, width] of [
    ["dark", 400],
    ["light", 1360],
  ] as const) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 820 });
    const violations = await page.evaluate(async () => {
      const results = await (globalThis as unknown as { axe: typeof axe }).axe.run({ resultTypes: ["violations"] });
      const serious = results.violations.filter((it) => it.impact === "serious" || it.impact === "critical");
      return serious.map((it) => `${it.id}: ${it.nodes[0]?.html} ${it.nodes[0]?.failureSummary}`);
    });
    const target = process.env.OTTLA_SCREENSHOTS;
    if (target) await page.screenshot({ path: join(target, `${name}${width === 400 ? "-narrow" : ""}.png`) });
    assert.deepEqual(violations, [], `${name}, ${colorScheme}`);
    assert.ok(
      await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
      `${name} is wider than ${width} px`,
    );
  }
}
