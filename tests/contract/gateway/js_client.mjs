// The JavaScript A2A SDK's client, 1.x or 0.3: node js_client.mjs NPM_PREFIX URL TOKEN
// Streams one message with a file, and prints the content of each artifact part that comes back.
// With 1.x, it then lists the task.
import { createRequire } from "node:module";

const [prefix, url, token] = process.argv.slice(2);
const require = createRequire(`${prefix}/`);
const { SendMessageRequest, StreamResponse } = require("@a2a-js/sdk");
const { ClientFactory } = require("@a2a-js/sdk/client");

const oldParts = [{ kind: "text", text: "say here" }, { kind: "file", file: { bytes: "aGk=" } }];
const request = SendMessageRequest?.fromJSON({
  message: { messageId: "m", role: "ROLE_USER", parts: [{ text: "say here" }, { raw: "aGk=" }] },
}) ?? { message: { kind: "message", messageId: "m", role: "user", parts: oldParts } };

const client = await new ClientFactory().createFromUrl(`${url}.well-known/agent-card.json`, "");
const options = { serviceParameters: { Authorization: `Bearer ${token}` } };
for await (const received of client.sendMessageStream(request, options)) {
  const event = StreamResponse ? Object.values(StreamResponse.toJSON(received))[0] : received;
  if (event.id) console.log("task");
  for (const part of event.artifact?.parts ?? []) {
    console.log(part.text ?? part.raw ?? part.file.bytes);
  }
}
if (client.listTasks && (await client.listTasks({}, options)).totalSize !== 1) process.exit(1);
