// An agent on the JavaScript A2A SDK, 1.x or 0.3: node sdk_agent.mjs NPM_PREFIX SOCKET
// It obeys the same first words as sdk_agent.py.
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";

const [prefix, socket] = process.argv.slice(2);
const require = createRequire(`${prefix}/`);
const types = require("@a2a-js/sdk");
const { AgentEvent, DefaultRequestHandler, InMemoryTaskStore } = require("@a2a-js/sdk/server");
const { agentCardHandler, jsonRpcHandler, UserBuilder } = require("@a2a-js/sdk/server/express");
const v1 = AgentEvent !== undefined;

const text = (text, metadata) => ({ kind: "text", text, metadata });
const read = (part) => (v1 ? types.Part.toJSON(part) : part);
const stateOf = (name) => (v1 ? `TASK_STATE_${name.toUpperCase().replace("-", "_")}` : name);
const wrap = {
  task: (event) => AgentEvent.task(types.Task.fromJSON(event)),
  "status-update": (event) => AgentEvent.statusUpdate(types.TaskStatusUpdateEvent.fromJSON(event)),
  "artifact-update": (event) => AgentEvent.artifactUpdate(types.TaskArtifactUpdateEvent.fromJSON(event)),
};

async function execute({ taskId, contextId, task, userMessage }, bus) {
  const publish = (kind, fields) => {
    const event = { kind, taskId, contextId, ...fields };
    bus.publish(v1 ? wrap[kind](event) : event);
  };
  const status = (state, part) => {
    const role = v1 ? "ROLE_AGENT" : "agent";
    const message = part && { kind: "message", role, messageId: randomUUID(), parts: [part] };
    const timestamp = new Date().toISOString();
    publish("status-update", { status: { state: stateOf(state), message, timestamp }, final: state !== "working" });
  };
  const artifact = (parts, append) => publish("artifact-update", { artifact: { artifactId: taskId, parts }, append });
  const [{ text: input }, ...files] = userMessage.parts.map(read);
  const [, word, rest] = input.match(/^(\S*) ?(.*)$/s);

  if (task) {
    bus.publish(v1 ? AgentEvent.task(task) : task);
    if (word === "slowly") await sleep(300);
    if (rest === "again") return status("input-required", text("Which city?"));
    return status("completed", text(`got ${input}`));
  }
  publish("task", { id: taskId, status: { state: stateOf("submitted") } });
  status("working");
  switch (word) {
    case "ask":
      return status("input-required", text(rest));
    case "form":
      return status("input-required", { kind: "data", data: { ask: rest } });
    case "reject":
      return status("rejected", text(rest));
    case "history":
      status("working", text(rest));
      break;
    case "thought":
      artifact([text("Hmm. ", { adk_thought: true }), text(rest)]);
      break;
    case "files":
      artifact(files.map(({ file, filename = file.name, raw = file.bytes }) => text(`${filename}=${atob(raw)}`)));
      break;
    default:
      for (let at = 0; at < rest.length; at += 4) {
        await sleep(100);
        artifact([text(rest.slice(at, at + 4))], at > 0);
      }
  }
  status("completed");
}

const url = "http://localhost/rpc";
const common = { name: "scripted", version: "1", capabilities: { streaming: true }, skills: [] };
const card = v1
  ? types.AgentCard.fromJSON({ ...common, supportedInterfaces: [{ url, protocolBinding: "JSONRPC", protocolVersion: "1.0" }] })
  : { ...common, url, protocolVersion: "0.3.0" };
const requestHandler = new DefaultRequestHandler(card, new InMemoryTaskStore(), { execute, cancelTask: async () => {} });
require("express")()
  .use("/.well-known/agent-card.json", agentCardHandler({ agentCardProvider: requestHandler }))
  .use("/rpc", jsonRpcHandler({ requestHandler, userBuilder: UserBuilder.noAuthentication }))
  .listen(socket);
