// Use the console as an operator does, and print what the page shows as JSON.
const fs = require("node:fs");
const { execFileSync } = require("node:child_process");
const { chromium } = require("playwright-core");

const given = JSON.parse(fs.readFileSync(0, "utf8"));
const DESKTOP = { width: 1200, height: 800 }, TABLET = { width: 800, height: 800 }, PHONE = { width: 360, height: 740 };
const problems = [], backgrounds = {};

// Take screenshots in every layout, and check that nothing is cut off at the side.
async function photograph(page, name) {
  for (const viewport of [PHONE, TABLET, DESKTOP]) {
    for (const colorScheme of ["dark", "light"]) {
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${given.folder}/${name}-${viewport.width}-${colorScheme}.png`, fullPage: true });
      backgrounds[colorScheme] = await page.evaluate(() => getComputedStyle(document.body).backgroundColor);
      const fits = await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth &&
        [...document.querySelectorAll("td")].every((cell) => !cell.checkVisibility() || cell.clientWidth > 40));
      const cut = await page.evaluate(() => [...document.querySelectorAll("td, td small")].find((text) => text.scrollWidth > text.clientWidth)?.innerText);
      if (cut) problems.push(`${name} cuts off "${cut}" at ${viewport.width} px`);
      if (!fits) problems.push(`${name} does not fit ${viewport.width} px`);
    }
  }
}

async function readMessage(page) {
  await page.waitForSelector(".steps");
  return page.locator("#timeline section").allInnerTexts();
}

const SCENARIOS = {
  async read(page) {
    await photograph(page, "overview");
    return { verdict: await page.innerText("#verdict"), attention: await page.innerText("#attention") };
  },

  async investigate(page) {
    const first = await SCENARIOS.read(page), figures = await page.locator("#activity dd").allInnerTexts();
    await page.screenshot({ path: given.manual, clip: { x: 40, y: 0, width: 1120, height: 750 } });
    await page.click("text=outcome unknown");
    const byMouse = await readMessage(page);
    await photograph(page, "message");
    await page.goBack();
    await page.waitForSelector("#attention a");
    for (let presses = 0; !(await page.innerText(":focus")).includes("outcome unknown"); presses++) {
      if (presses > 10) throw new Error("the request cannot be reached with Tab");
      await page.keyboard.press("Tab");
    }
    await page.keyboard.press("Enter");
    await page.waitForSelector("#message h1:focus");
    return { ...first, figures, byMouse, byKeyboard: await readMessage(page), backgrounds };
  },

  // Freeze each process in turn, while text in a health card is selected.
  async freeze(page) {
    const seen = {}, isHealthy = () => /^\d+ requests? needs? attention$/.test(document.querySelector("#verdict").innerText);
    for (const [name, pid] of Object.entries(given.pids)) {
      await page.evaluate(() => getSelection().removeAllRanges());
      await page.waitForFunction(isHealthy);
      await page.waitForSelector("#health:not(.stale)");
      await page.evaluate(() => getSelection().selectAllChildren(document.querySelector("#health b")));
      process.kill(pid, "SIGSTOP");
      try {
        await page.waitForSelector("#verdict:text-matches('unhealthy|No current data')");
        await page.waitForSelector("#health.stale");
        seen[name] = { verdict: await page.innerText("#verdict"), health: await page.innerText("#health") };
        await page.screenshot({ path: `${given.folder}/frozen-${name}.png` });
      } finally {
        process.kill(pid, "SIGCONT");
      }
    }
    return seen;
  },

  async backlog(page) {
    const seen = { ...(await SCENARIOS.read(page)), cards: {} };
    await page.click("header >> text=Messages");
    await page.selectOption("[name=origin]", "issue");
    await page.waitForFunction(() => /^(issue\s+\d+)+$/.test([...document.querySelectorAll("#list [data-label=Origin]")].map((cell) => cell.innerText).join("")));
    seen.states = await page.locator("#list [data-label=State]").allInnerTexts();
    await photograph(page, "issues");
    for (const number of [22, 19, 17, 1]) {
      await page.click("header >> text=Messages");
      await page.waitForFunction(() => document.querySelectorAll("#list tbody tr").length > 1);
      await page.fill("[name=any_id]", number % 2 ? `#${number}` : `${number}`);
      await page.keyboard.press("Enter");
      await page.waitForFunction(() => document.querySelectorAll("#list tbody tr").length === 1);
      await page.click("#list .state");
      await page.waitForSelector("#timeline .figures");
      seen.cards[number] = await page.innerText("#timeline");
      await page.screenshot({ path: `${given.folder}/card-${number}.png` });
    }
    return { ...seen, link: await page.getAttribute("#timeline a.pull", "href") };
  },

  async watch(page) {
    const seen = { questions: await page.innerText("#questions"), tables: await page.innerText("#tables") };
    await photograph(page, "overview");
    await page.click("header >> text=Messages");
    await page.focus("#list a");
    const focused = await page.getAttribute(":focus", "href");
    execFileSync(given.send[0], given.send.slice(1), { env: given.env });
    seen.senders = [await page.innerText("#list td:has-text('onerror')"), await page.innerText("#list td:has-text('@eve')")];
    seen.focusKept = focused === (await page.getAttribute(":focus", "href"));
    await page.selectOption("[name=origin]", "redis");
    await page.waitForFunction(() => document.querySelectorAll("#list tbody tr").length === 1);
    await photograph(page, "messages");
    await page.fill("[name=any_id]", "EVE");
    await page.keyboard.press("Enter");
    await page.waitForFunction(() => /^\s*@eve\S*$/.test([...document.querySelectorAll("#list [data-label=Sender]")].map((cell) => cell.innerText).join(" ")));
    await page.fill("[name=since]", "yesterday");
    await page.keyboard.press("Enter");
    return { ...seen, badFilter: await page.innerText("#list [role=alert]") };
  },
};

async function main() {
  const browser = await chromium.launch(given.launch);
  const page = await browser.newPage({ viewport: DESKTOP });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => problems.push(String(error)));
  page.on("console", (message) => /status of 400/.test(message.text()) || problems.push(message.text()));
  page.on("request", (request) => new URL(request.url()).origin === new URL(given.link).origin || problems.push(request.url()));
  try {
    await page.goto(given.link);
    await page.waitForSelector("#updated span", { state: "attached" });
    console.log(JSON.stringify({ ...(await SCENARIOS[given.scenario](page)), problems }));
  } finally {
    await browser.close();
  }
}

main();
