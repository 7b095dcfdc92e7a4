// Drive the Hydrogen web client through a direct chat, and print what the page shows as JSON.
const fs = require("node:fs");
const http = require("node:http");
const path = require("node:path");
const esbuild = require("esbuild");
const { chromium } = require("playwright-core");

const given = JSON.parse(fs.readFileSync(0, "utf8"));
const modules = process.env.NODE_PATH;
const FOLDERS = ["hydrogen-view-sdk/asset-build/assets", "hydrogen-view-sdk/lib-build", "@matrix-org/olm"];
const TYPES = { "": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml", ".wasm": "application/wasm" };
const PAGE = `<!doctype html><meta charset="utf-8"><link rel="stylesheet" href="/theme-element-light.css">
<body class="hydrogen"><script type="module" src="/app.js"></script>`;
const APP = `
import { FeatureSet, Platform, RootViewModel, createNavigation, createRouter } from "hydrogen-view-sdk";
const platform = new Platform({
  container: document.body,
  assetPaths: { serviceWorker: "/sw.js", olm: { wasm: "/olm.wasm", wasmBundle: "/olm.js" } },
  config: { defaultHomeServer: ${JSON.stringify(given.homeserver)} },
});
await platform.init();
const navigation = createNavigation();
platform.setNavigation(navigation);
const urlRouter = createRouter({ navigation, history: platform.history });
urlRouter.attach();
const root = new RootViewModel({ platform, navigation, urlRouter, features: new FeatureSet() });
await root.load();
platform.createAndMountRootView(root);`;

function serve() {
  const bundle = esbuild.buildSync({
    stdin: { contents: APP, resolveDir: modules },
    bundle: true, write: false, format: "esm", external: ["fs", "path", "crypto"], logLevel: "error",
  });
  const made = new Map([["", PAGE], ["index.html", PAGE], ["app.js", bundle.outputFiles[0].text]]);
  const server = http.createServer((request, response) => {
    const name = path.basename(request.url.split("?")[0]);
    const file = FOLDERS.map((folder) => path.join(modules, folder, name)).find(fs.existsSync);
    const body = made.get(name) ?? (file && fs.readFileSync(file));
    response.writeHead(body ? 200 : 404, { "Content-Type": TYPES[path.extname(name)] ?? "text/html" });
    response.end(body);
  });
  return new Promise((resolve) => server.listen(0, "127.0.0.1", () => resolve(server)));
}

async function converse(page) {
  await page.fill("#username", given.user);
  await page.fill("#password", given.password);
  await page.press("#password", "Enter");
  await page.click(".RoomList li a");
  const replies = page.locator(".Timeline_message:not(.own)");
  for (const [message, expected] of given.steps) {
    const matching = replies.filter({ hasText: expected });
    const earlier = await matching.count();
    await page.fill("textarea", message);
    await page.press("textarea", "Enter");
    await matching.nth(earlier).waitFor();
  }
  return {
    code: await replies.locator("pre").allInnerTexts(),
    links: await replies.locator("a").evaluateAll((links) => links.map((link) => link.href)),
    text: (await replies.allInnerTexts()).join("\n"),
    cells: await replies.locator("td").allInnerTexts(),
    bold: await replies.locator("strong").allInnerTexts(),
  };
}

// The area from the message of the first pictured step to the last reply.
async function locateChat(page) {
  const unquoted = ".Timeline_message:not(.Timeline_message *)";
  const first = await page.locator(`${unquoted}.own`).nth(given.picturedFrom).boundingBox();
  const last = await page.locator(unquoted).last().boundingBox();
  return { x: 0, y: first.y, width: page.viewportSize().width, height: last.y + last.height - first.y };
}

async function main() {
  const server = await serve();
  const browser = await chromium.launch(given.launch);
  const page = await browser.newPage({ viewport: { width: 560, height: 4000 }, deviceScaleFactor: 1.5 });
  page.setDefaultTimeout(600_000);
  page.on("pageerror", (error) => console.error(error));
  let clip;
  try {
    await page.goto(`http://127.0.0.1:${server.address().port}/`);
    console.log(JSON.stringify(await converse(page)));
    clip = await locateChat(page);
  } finally {
    await page.screenshot({ path: given.screenshot, clip });
    await browser.close();
    server.close();
  }
}

main();
