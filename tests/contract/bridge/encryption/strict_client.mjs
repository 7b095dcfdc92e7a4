// matrix-js-sdk with Rust crypto, trusting cross-signed devices only, as Element does.
// Arguments: homeserver URL, ghost. Prints what the person saw, as JSON.
import { createCipheriv, createHash, randomBytes, randomUUID } from "node:crypto";
import { connect, createClient, setUpEncryption, until } from "./js_sdk.mjs";

const [baseUrl, ghost] = process.argv.slice(2);

async function register() {
  const login = await createClient({ baseUrl }).registerRequest({
    username: `js-${randomUUID()}`,
    password: randomUUID(),
    auth: { type: "m.login.dummy" },
  });
  return connect(baseUrl, login);
}

const client = await register();
const crypto = await setUpEncryption(client, { isStrict: true });

// The SDK leaves attachments to the application.
const aes = (key, iv, data) => createCipheriv("aes-256-ctr", key, iv).update(data);
const unpadded = (bytes) => bytes.toString("base64").replaceAll("=", "");
const sha256 = (data) => unpadded(createHash("sha256").update(data).digest());

async function upload(text) {
  const [key, iv] = [randomBytes(32), Buffer.concat([randomBytes(8), Buffer.alloc(8)])];
  const data = aes(key, iv, text);
  return {
    v: "v2",
    url: (await client.uploadContent(data)).content_uri,
    key: { kty: "oct", alg: "A256CTR", ext: true, k: key.toString("base64url") },
    iv: unpadded(iv),
    hashes: { sha256: sha256(data) },
  };
}

async function download({ url, key, iv, hashes }) {
  const response = await fetch(`${baseUrl}/_matrix/client/v1/media/download/${url.slice(6)}`, {
    headers: { Authorization: `Bearer ${client.getAccessToken()}` },
  });
  const data = Buffer.from(await response.arrayBuffer());
  if (sha256(data) !== hashes.sha256) throw new Error("wrong attachment hash");
  return aes(Buffer.from(key.k, "base64url"), Buffer.from(iv, "base64"), data).toString();
}

async function converse(others, addressing) {
  const { room_id: roomId } = await client.createRoom({
    invite: [ghost, ...others.map((other) => other.getUserId())],
    initial_state: [{ type: "m.room.encryption", content: { algorithm: "m.megolm.v1.aes-sha2" } }],
  });
  for (const other of others) await other.joinRoom(roomId);
  await until("members", () => client.getRoom(roomId)?.getJoinedMemberCount() === others.length + 2);
  await until("the ghost's keys", () => crypto.userHasCrossSigningKeys(ghost));

  async function ask(content, msgtype) {
    const { event_id: asked } = await client.sendMessage(roomId, { ...content, ...addressing });
    const timeline = client.getRoom(roomId).getLiveTimeline();
    const isReply = (event) =>
      event.replyEventId === asked && event.getClearContent()?.msgtype === msgtype;
    return until(`a decrypted ${msgtype}`, () => timeline.getEvents().find(isReply));
  }

  const reply = await ask({ msgtype: "m.text", body: "confidential hello" }, "m.notice");
  const file = await ask({ msgtype: "m.file", body: "a.txt", file: await upload("abc") }, "m.file");
  return {
    text: reply.getContent().body,
    file: await download(file.getContent().file),
    shield: (await crypto.getEncryptionInfoForEvent(reply)).shieldColour,
  };
}

const direct = await converse([], {});
const group = await converse([await register()], { "m.mentions": { user_ids: [ghost] } });
process.stdout.write(JSON.stringify({ direct, group }), () => process.exit(0));
