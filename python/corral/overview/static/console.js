// The console's page. Every value from the server enters the page as a text node, through `h`.
const REFRESH_MS = 4000;
const STALE_MS = 12000; // since a part's last response
const NO_DATA = "No current data";
const ATTENTION_SHOWN = 5;
const TONES = {
  queued: "open", running: "open", question: "open", stuck: "warn", held: "warn", answered: "ok",
  failed: "bad", unknown: "unknown", refused: "plain", cancelled: "plain", skipped: "plain",
};
// By an issue task's section in `!issues`. Any other is plain.
const ISSUE_TONES = { needs_you: "warn", ready: "ok", running: "open", later: "open" };
const ORIGINS = ["matrix", "schedule", "webhook", "issue", "pull", "late", "a2a", "redis", "tamq"];
const SERIES = {
  ok: "Answered", plain: "Refused or cancelled", open: "In progress", warn: "Stuck or held",
  unknown: "Outcome unknown", bad: "Failed",
};
const SERVICES = { "a2a-bridge": "Bridge", "corral-gateway": "Gateway", cowboy: "cowboy", tamq: "TAMQ" };
const STEPS = {
  event: "Request", job: "Job", message: "Call to the agent", task: "Task", entry: "Inbox entry",
  turn: "Turn", run: "Run started", end: "Run ended", wake: "Wake", answer: "Outbox entry",
  reply: "Room message",
};
const token = new URLSearchParams(location.search).get("token");
const $ = (selector) => document.querySelector(selector);

// ---- elements

// Control and direction characters in a name could disguise it, so they are spelled out.
const visible = (text) =>
  String(text).replace(/[\p{Cc}\p{Bidi_Control}]/gu, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`);

function h(name, attributes, ...children) {
  const [tag, ...classes] = name.split(".");
  const element = document.createElement(tag);
  element.classList.add(...classes);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, visible(value));
  const shown = children.flat(Infinity).filter((child) => child || child === 0);
  element.append(...shown.map((child) => (child instanceof Node ? child : visible(child))));
  return element;
}

// Replace a part only if it changed, and keep the selection, the focus and what is unfolded.
// Return false if a selection has kept it outdated.
function show(id, ...children) {
  const part = document.getElementById(id), next = h("div", {}, children);
  const twin = (old) => next.querySelector(`[data-key="${CSS.escape(old.dataset.key)}"]`);
  for (const old of part.querySelectorAll("summary")) {
    twin(old)?.parentNode.toggleAttribute("open", old.parentNode.open);
  }
  if (part.innerHTML === next.innerHTML) return true;
  const selection = getSelection();
  if (!selection.isCollapsed && part.contains(selection.anchorNode)) return false;
  const focused = part.contains(document.activeElement) && twin(document.activeElement);
  part.replaceChildren(...next.childNodes);
  if (focused) focused.focus({ preventScroll: true });
  return true;
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const link = (view, params, text) => {
  const href = `#${view}?${new URLSearchParams(params)}`;
  return h("a", { href, "data-key": href }, text);
};
// A `.claim` says how things are now, so it is withdrawn when its part is stale.
const empty = (text) => h("div.card.soft.claim", {}, text);
const figures = (pairs) =>
  h("dl.figures", {}, pairs.map(([name, value]) => value != null && h("div", {}, h("dt", {}, name), h("dd", {}, value))));
// Only the operator learns that an issue task's job is stuck or held, so that comes first.
const issueOf = (m) => (["stuck", "held"].includes(m.state) ? null : m.issue);
const toneOf = (m) => (issueOf(m) ? (m.issue.is_current && ISSUE_TONES[m.issue.section]) || "plain" : TONES[m.state]);
const badge = (m) => h(`span.state.${toneOf(m)}`, {}, issueOf(m)?.label ?? (m.state === "unknown" ? "outcome unknown" : m.state));
const pullLink = ({ pull_number: number, pull_url: href }) =>
  href ? h("a.pull", { href, rel: "noreferrer", "data-key": href }, `pull request ${number}`) : number && `pull request ${number}`;
const unavailable = (data) =>
  Object.entries(data.unavailable).map(([name, error]) => h("p.note.warn", {}, `${SERVICES[name] ?? name} is unavailable. `, h("small", {}, error)));
const qualify = (text, data) => `${text}${Object.keys(data.unavailable).length ? " in the services that responded" : ""}.`;
const count = (n, noun) => `${n.toLocaleString()} ${noun}${n === 1 ? "" : "s"}`;

function table(kind, columns, rows) {
  const cells = (row) => Object.entries(columns).map(([label, cell]) =>
    h(cell(row) == null ? "td.none" : "td", { "data-label": label }, cell(row) ?? "–"));
  return h("div.card", {}, h(kind, {},
    h("thead", {}, h("tr", {}, Object.keys(columns).map((label) => h("th", { scope: "col" }, label)))),
    h("tbody", {}, rows.map((row) => h("tr", {}, cells(row))))));
}

function formatDuration(seconds) {
  for (const [unit, length] of [["d", 86400], ["h", 3600], ["min", 60]]) {
    if (seconds >= 2 * length) return `${Math.round(seconds / length)} ${unit}`;
  }
  return seconds > 0 && seconds < 1 ? `${Math.round(seconds * 1000)} ms` : `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
}

function formatTime(time, precision = { second: "2-digit" }) {
  const date = new Date(time), today = date.toDateString() === new Date().toDateString();
  const day = today ? {} : { month: "short", day: "numeric" };
  return date.toLocaleString([], { ...day, hour: "2-digit", minute: "2-digit", hourCycle: "h23", ...precision });
}

// ---- lists of requests

// An issue task's words name its pull request, and that name becomes the link.
function describeIssue(issue) {
  const [before, ...after] = issue.text.split(`pull request ${issue.pull_number}`);
  if (after.length) return [before, pullLink(issue), after.join(`pull request ${issue.pull_number}`)];
  return issue.pull_number ? [issue.text, "; ", pullLink(issue)] : issue.text;
}

const describeReason = (m) =>
  m.issue ? m.issue.text !== issueOf(m)?.label && h("small", {}, describeIssue(m.issue))
  : m.cause ? h("small", {}, m.cause) : ![m.reason, "answered", "question", "held"].includes(m.state) && h("small", {}, m.reason);
const room = (name, id) => (name ? h("span", { title: id }, name) : id);

function requestTable(messages, last = { Duration: (m) => formatDuration(m.duration_s) }) {
  return table("table.requests", {
    State: (m) => [link("message", { id: m.issue?.task_id ?? m.id }, badge(m)), describeReason(m)],
    Time: (m) => formatTime(m.time),
    Agent: (m) => m.agent,
    Origin: (m) => [m.origin, " ", /^\d+$/.test(m.origin_name) ? m.origin_name : h("small", {}, m.origin_name)],
    Sender: (m) => m.sender,
    Room: (m) => room(m.room_name, m.room),
    ...(messages.some((m) => m.cost_text) ? { Cost: (m) => m.cost_text } : {}),
    ...last,
  }, messages);
}

// ---- overview

function healthCard(service, lines) {
  const problems = lines.filter((line) => line.level !== "ok");
  const level = ["bad", "warn", "ok"].find((one) => lines.some((line) => line.level === one));
  const word = { ok: "healthy", warn: "warning", bad: "unhealthy" }[level];
  const item = (line) => h(`li.${line.level === "ok" ? "plain" : line.level}`, {},
    h("b", {}, line.what), " ", line.text, line.level !== "ok" && line.hint && h("small", {}, line.hint));
  // The key has the level, so that a card unfolds when its service becomes unhealthy.
  return h("details.card", level === "bad" ? { open: "" } : {},
    h("summary", { "data-key": service + (level === "bad") }, h("b", {}, SERVICES[service]), h(`span.state.claim.${level}`, {}, word)),
    h("ul", {}, problems.map(item), lines.filter((line) => line.level === "ok").map(item)));
}

function bar(tone, dimension, share) {
  const element = h(`i.${tone}`, {});
  element.style[dimension] = `${100 * Math.min(share, 1)}%`;
  return element;
}

function bars(kind, buckets, label, parts, describe) {
  const sum = (bucket) => parts(bucket).reduce((total, [, value]) => total + value, 0);
  const peak = Math.max(...buckets.map(sum));
  const column = (bucket) => h("div", { title: `${formatTime(bucket.time, {})}: ${describe(bucket)}` },
    parts(bucket).map(([tone, value]) => value > 0 && bar(tone, "height", value / peak)));
  return [
    h("div.caption", {}, label(peak).map((text) => h("span", {}, text))),
    h(kind, { role: "img", "aria-label": label(peak).join(", ") }, buckets.map(column)),
  ];
}

function chart({ buckets, bucket_s, total }) {
  const byTone = ({ states }) => Object.keys(SERIES).map((tone) =>
    [tone, Object.keys(states).reduce((n, state) => n + (TONES[state] === tone ? states[state] : 0), 0)]);
  const tones = byTone(total).filter(([, n]) => n), requests = tones.reduce((sum, [, n]) => sum + n, 0);
  if (!requests) return empty("No requests in this period.");
  const duration = (seconds) => (seconds == null ? "–" : formatDuration(seconds));
  const interval = bucket_s === 3600 ? "hour" : formatDuration(bucket_s);
  return h("div.card", {},
    figures([
      ["Requests", requests.toLocaleString()],
      ["Answered", `${Math.floor((100 * (total.states.answered ?? 0)) / requests)}%`],
      ["Mean reply", duration(total.reply_mean_s)],
      ["Slowest", duration(total.reply_max_s)],
    ]),
    bars("div.bars", buckets, (peak) => [`Requests per ${interval}`, `peak ${peak.toLocaleString()}`], byTone,
      ({ states }) => Object.entries(states).map(([state, n]) => `${n} ${state}`).join(", ") || "no requests"),
    bars("div.bars.low", buckets, (peak) => ["Mean reply time", `peak ${duration(peak || null)}`],
      (bucket) => [["time", bucket.reply_mean_s ?? 0]], (bucket) => duration(bucket.reply_mean_s)),
    h("div.caption.axis", {}, [buckets[0], buckets[buckets.length / 2]].map(({ time }) => h("span", {}, formatTime(time, {}))),
      h("span", {}, "now")),
    h("div.caption.legend", {}, tones.map(([tone, n]) => h(`span.key.${tone}`, {}, `${SERIES[tone]} ${n.toLocaleString()}`))));
}

// Either may be null. A problem is reported without the other, but all is well only with both.
function describeVerdict(status, attention) {
  const failing = new Set(status?.lines.filter((line) => line.level === "bad").map((line) => line.service));
  const problems = [
    failing.size && `${count(failing.size, "service")} ${failing.size === 1 ? "is" : "are"} unhealthy`,
    attention?.total && `${count(attention.total, "request")} ${attention.total === 1 ? "needs" : "need"} attention`,
  ].filter(Boolean).join(", and ");
  if (problems || !status || !attention) return problems || null;
  const calm = status.lines.every((line) => line.level === "ok") && !Object.keys(attention.unavailable).length;
  return calm ? "All is well" : "Running, with warnings";
}

function showVerdict() {
  const [status, attention] = ["health", "attention"].map((id) => parts.get(id));
  if (!status) return;
  const known = (part) => (isCurrent(part) ? part.data : null);
  const verdict = describeVerdict(known(status), known(attention));
  const isLoading = [status, attention].some((part) => !part.data && isCurrent(part));
  setText($("#verdict"), verdict ?? (isLoading ? "Loading…" : NO_DATA));
  $("#verdict").classList.toggle("soft", !verdict);
  const mark = known(attention)?.total || (known(status)?.healthy === false && "!");
  document.title = mark ? `(${mark}) Corral` : verdict || isLoading || document.hidden ? "Corral" : "(?) Corral";
}

function overview(params) {
  const span = params.get("span") ?? "24h";
  markCurrent("#overview nav a", `#overview?span=${span}`);
  watch("health", "status", {}, ({ lines }) => Object.keys(SERVICES).map((service) => {
    const own = lines.filter((line) => line.service === service);
    return own.length > 0 && healthCard(service, own);
  }));
  watch("attention", "messages", { attention: 1, limit: ATTENTION_SHOWN }, (data) => [
    unavailable(data),
    data.total ? requestTable(data.messages) : empty(qualify("Nothing needs attention", data)),
    data.cursor && h("p.more", {}, link("messages", { attention: 1 }, `Show all ${data.total.toLocaleString()}`)),
  ]);
  watch("activity", "activity", { span }, (data) => [
    chart(data),
    Object.keys(data.unavailable).length > 0 && h("p.soft", {}, `Not counted: ${Object.keys(data.unavailable).map((name) => SERVICES[name] ?? name).join(", ")}.`),
  ]);
  watch("questions", "messages", { state: "question", limit: 10 }, (data) => [
    data.messages.length ? requestTable(data.messages, {
      "Waits for": (m) => [m.answerer, m.expires && h("small", {}, `until ${formatTime(m.expires, {})}`)],
    })
      : empty(qualify("No agent is waiting for an answer", data)),
    data.cursor && h("p.more", {}, link("messages", { state: "question" }, "Show all")),
  ]);
  watch("tables", "tables", {}, (data) => Object.entries(data).map(([name, part]) => bridgeTable(TABLES[name], part)));
}

// ---- schedules, webhooks and budgets

const mark = (tone, text, detail) => [h(`span.state.${tone}`, {}, text), detail && h("small", {}, detail)];
const agentInRoom = (agent, name, id) => [agent, h("small", {}, room(name, id))];
const usage = (measure, format) => ({ used, limit, exhausted }) =>
  limit[measure] == null ? format(used[measure]) : [
    `${format(used[measure])} of ${format(limit[measure])}`,
    h("span.meter", {}, bar(exhausted.includes(measure) ? "warn" : "ok", "width", used[measure] / limit[measure])),
  ];

const TABLES = {
  schedules: {
    title: "Schedules", none: "No schedule is active.", all: "a2a-bridge schedules list",
    columns: {
      Schedule: (s) => [s.schedule_id, h("small", {}, s.owner)],
      State: (s) => mark(s.state === "active" ? "ok" : "warn", s.state, s.reason),
      Agent: (s) => agentInRoom(s.ghost, s.room_name, s.room_id),
      When: (s) => h("span", { title: `${s.rule} (${s.time_zone})` }, s.when ?? s.rule),
      "Next run": (s) => s.next_at && formatTime(s.next_at, {}),
      "Last run": (s) => [s.last_run_at && formatTime(s.last_run_at, {}), " ", s.last_reason,
        h("small", {}, `${count(s.runs, "run")}, ${s.skips} skipped`)],
    },
  },
  webhooks: {
    title: "Webhooks", none: "No webhook is configured.", all: "a2a-bridge webhooks",
    columns: {
      Webhook: (w) => [w.name, h("small", {}, w.auth)],
      Agent: (w) => agentInRoom(w.agent, w.room_name, w.room),
      "Last 24 hours": (w) => `${w.accepted} accepted, ${w.skipped} skipped`,
      "Latest job": (w) => w.job_id && [link("message", { id: w.job_id }, w.state), h("small", {}, w.reason)],
      "Latest refusal": (w) => w.refusal && [w.refusal, h("small", {}, `${formatDuration(w.refused_age_s)} ago`)],
    },
  },
  budgets: {
    title: "Budgets today", none: "Nothing was used today.", all: "a2a-bridge budgets",
    columns: {
      Account: (b) => [b.name, h("small", {}, b.scope)],
      State: (b) => b.exhausted.length ? mark("warn", "used up", `until ${formatTime(b.resets_at, {})}`)
        : Object.values(b.limit).some((limit) => limit != null) ? mark("ok", "available") : mark("plain", "no limit"),
      Runs: usage("runs", (n) => n.toLocaleString()),
      "Run time": usage("run_time_s", formatDuration),
      Cost: (b) => [usage("cost", (n) => n.toFixed(2))(b), b.is_guess && h("small", {}, "a guess")],
    },
  },
};

function bridgeTable({ title, none, all, columns }, { rows, more, error }) {
  return h("section", {}, h("h2", {}, title),
    error ? h("p.note.warn", { title: error }, "The bridge is unavailable.") : rows.length ? table("table", columns, rows) : empty(none),
    more && h("p.soft", {}, "There are more: ", h("code", {}, all)));
}

// ---- messages

function messages(params) {
  const { cursor, ...filters } = Object.fromEntries(params);
  watch("list", "messages", params, (data) => [
    unavailable(data),
    data.messages.length ? requestTable(data.messages) : empty(qualify(params.size ? "No request matches" : "No requests yet", data)),
    h("p.more", {},
      cursor && link("messages", filters, "Newest"),
      data.cursor && link("messages", { ...filters, cursor: data.cursor }, "Older"),
      Object.keys(filters).length > 0 && link("messages", {}, "Clear the filters")),
  ]);
}

// ---- one message

function command(text) {
  const button = h("button", { "data-key": text, "aria-label": `Copy: ${text}` }, "Copy");
  button.onclick = () => navigator.clipboard.writeText(text).then(() => (button.textContent = "Copied"));
  return h("div.command", {}, h("code", {}, text), button);
}

function step(hop, tone) {
  const precision = { second: "2-digit", fractionalSecondDigits: 3 };
  return h(`li.${tone}`, {},
    h("div", {}, h("b", {}, STEPS[hop.kind] ?? hop.kind), h("small", {}, SERVICES[hop.service] ?? hop.service),
      hop.at && h("time", {}, formatTime(hop.at, precision))),
    hop.state && h("span", {}, ["job", "task", "turn"].includes(hop.kind) && h("span.soft", {}, "now "), hop.state));
}

function message(params) {
  watch("timeline", "timeline", params, ({ message: m, steps, gap, causes, next, dismiss, facts, ...data }) => {
    const tone = m ? toneOf(m) : "plain";
    const card = (title, ...children) => h("section.card", {}, h("h2", {}, title), children);
    return [
      unavailable(data),
      m && h("div.card", {}, figures([
        ["State", [badge(m), m.issue && h("div", {}, describeReason(m))]], ["Agent", m.agent], ["Origin", [m.origin, " ", m.origin_name]], ["Received", formatTime(m.time)],
        [m.open ? "Open for" : "Took", formatDuration(m.duration_s)], ["Sender", m.sender], ["Room", room(m.room_name, m.room)],
        ...(m.cost_text ? [["Task's cost", m.cost_text]] : []),
      ])),
      h("div.columns", {},
        h("div", {},
          causes.length > 0 && card("Why", causes.map((text) => h("p", {}, text))),
          card("Next step", h("p", {}, next.text), next.commands.map(command),
            next.page && h("p.soft", {}, "In the manual: ", h("code", {}, next.page)),
            dismiss && [h("p.soft", {}, "To remove it from the requests that need attention:"), command(dismiss)]),
          h("details.card", {}, h("summary", { "data-key": "ids" }, "Ids"),
            [...steps, { kind: "Issue task", id: m?.issue?.task_id }, { kind: "Room", id: m?.room }].map((hop) =>
              hop.id && h("p", {}, h("small", {}, STEPS[hop.kind] ?? hop.kind), " ", h("code", {}, hop.id)))),
          facts.length > 0 && h("details.card", {}, h("summary", { "data-key": "facts" }, "What each service recorded"),
            facts.map((fact) => h("p", {}, h("small", {}, SERVICES[fact.service]), " ", fact.text)))),
        steps.length > 0 && card("Timeline", h("ol.steps", {},
          steps.map((hop) => step(hop, hop.kind === "end" && tone !== "open" ? tone : "plain")),
          gap && h(`li.gap.${tone}`, {}, h("span", {}, gap))))),
    ];
  });
}

// ---- routing and refreshing

const VIEWS = { overview, messages, message };
let parts = new Map(); // of the current view, by their element's id

function markCurrent(selector, href) {
  for (const a of document.querySelectorAll(selector)) a.ariaCurrent = a.hash === href ? "true" : null;
}

function parseRoute() {
  const [, name, query] = location.hash.match(/^#?([^?]*)\??(.*)/);
  return [Object.hasOwn(VIEWS, name) ? name : "overview", new URLSearchParams(query)];
}

const request = (path, query) =>
  fetch(`api/${path}?${new URLSearchParams(query)}`, { headers: { Authorization: `Bearer ${token}` } });

// Keep one part up to date until the operator moves on. Each has its own pace, so a slow one delays no other.
async function watch(id, path, query, render) {
  const element = document.getElementById(id);
  const part = { data: null, problem: "", answeredAt: Date.now(), isShown: false };
  parts.set(id, part);
  while (parts.get(id) === part) {
    try {
      const response = await request(path, query);
      if (response.status === 401) throw new Error("The console was restarted. Open the new link that it printed.");
      const data = await response.json().catch(() => ({ error: { message: `HTTP ${response.status}` } }));
      if (parts.get(id) !== part) return;
      const alert = () => h("p.note.bad", { role: "alert" }, data.error.message, " ", h("small", {}, data.error.hint));
      const isShown = show(id, data.error ? alert() : render(data));
      Object.assign(part, { data: data.error ? null : data, isRefused: !!data.error, problem: "", answeredAt: Date.now(), isShown });
      if (isShown) element.dataset.updated = formatTime(part.answeredAt);
    } catch (error) {
      part.problem = error instanceof TypeError ? "The console is not responding. Retrying…" : error.message;
      console.error(error);
    }
    showFreshness();
    await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
    if (document.hidden) return;
  }
}

const isOverdue = (part) => Date.now() - part.answeredAt > STALE_MS;
const isCurrent = (part) => !part.problem && !part.isRefused && !isOverdue(part);

// This runs on a timer too, because a frozen server causes no event.
function showFreshness() {
  for (const [id, part] of parts) {
    const element = document.getElementById(id);
    const isStale = "updated" in element.dataset && (!part.isShown || !!part.problem || isOverdue(part));
    element.classList.toggle("stale", isStale);
    for (const claim of isStale ? element.querySelectorAll(".claim") : []) setText(claim, NO_DATA);
  }
  const all = [...parts.values()];
  const problem = all.find((part) => part.problem)?.problem ?? (all.every(isOverdue) ? "No response yet. Waiting…" : "");
  setText($("#offline"), problem);
  $("#offline").hidden = !problem;
  if (all.every((part) => part.isShown)) {
    show("updated", h("span", {}, "Updated "), formatTime(Math.min(...all.map((part) => part.answeredAt))));
  }
  showVerdict();
}

function refresh() {
  const [name, params] = parseRoute();
  parts = new Map();
  VIEWS[name](params);
  showFreshness();
}

function navigate(event) {
  const [name, params] = parseRoute(), entered = $(`#${name}`).hidden;
  for (const view of Object.keys(VIEWS)) $(`#${view}`).hidden = view !== name;
  markCurrent("header a", `#${name}`);
  for (const field of name === "messages" ? $("#filters").querySelectorAll("[name]") : []) {
    if (field.type === "checkbox") field.checked = params.has(field.name);
    else field.value = params.get(field.name) ?? "";
  }
  $("#find").any_id.value = params.get("search") ?? "";
  if (name === "message") {
    $("#timeline").replaceChildren(empty("Loading…"));
    delete $("#timeline").dataset.updated;
  }
  if (event && (entered || $("#list").contains(document.activeElement))) {
    $(`#${name} h1`).focus();
    scrollTo(0, 0);
  }
  refresh();
}

const filters = $("#filters");
filters.state.append(...Object.keys(TONES).map((state) => h("option", {}, state)));
filters.origin.append(...ORIGINS.map((origin) => h("option", {}, origin)));
filters.onsubmit = filters.onchange = (event) => {
  event.preventDefault();
  const given = [...new FormData(filters)].map(([name, value]) => [name, value.trim()]);
  location.hash = `messages?${new URLSearchParams(given.filter(([, value]) => value))}`;
};
// A name or a number finds a list. An id, of which the list has only some, leads to its message.
$("#find").onsubmit = async (event) => {
  event.preventDefault();
  const text = new FormData(event.target).get("any_id").trim();
  const read = (path, query) => request(path, query).then((response) => response.json()).catch(() => ({}));
  const [first] = (await read("messages", { search: text, limit: 1 })).messages ?? [];
  const isId = first ? [first.id, first.event_id, first.task_id].includes(text) : (await read("timeline", { id: text })).steps;
  location.hash = isId ? `message?${new URLSearchParams({ id: text })}` : `messages?${new URLSearchParams({ search: text })}`;
};
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", () => document.hidden || refresh());
setInterval(showFreshness, 1000);
navigate();
