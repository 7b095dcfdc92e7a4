// A person's app. Each input line is [action, ...arguments]; each output line is its result.
import { createInterface } from "node:readline";
import { connect, createClient, setUpEncryption, until } from "./js_sdk.mjs";

let client, crypto;
const listEvents = (roomId) => client.getRoom(roomId).getLiveTimeline().getEvents();
const queryKeys = (user) => client.downloadKeysForUsers([user]);
const waitForCancel = (request) => until("the cancellation", () => request.cancellationCode);

const actions = {
  async logIn(baseUrl, user, password, isStrict) {
    const login = { type: "m.login.password", identifier: { type: "m.id.user", user }, password };
    client = connect(baseUrl, await createClient({ baseUrl }).loginRequest(login));
    crypto = await setUpEncryption(client, { isStrict });
  },

  async masterKey(user) {
    return (await queryKeys(user)).master_keys[user].keys;
  },

  async resetKeys(password) {
    const identifier = { type: "m.id.user", user: client.getUserId() };
    await crypto.bootstrapCrossSigning({
      setupNewCrossSigning: true,
      authUploadDeviceSigningKeys: (send) => send({ type: "m.login.password", identifier, password }),
    });
  },

  async becomeUnverified() {
    const read = () => crypto.getUserVerificationStatus(client.getUserId());
    await until("the new identity", async () => !(await read()).isCrossSigningVerified());
  },

  async joinedRooms() {
    return (await client.getJoinedRooms()).joined_rooms;
  },

  async accept(user) {
    const { roomId } = await until("an invitation", () =>
      client.getRooms().find((room) => room.getDMInviter() === user),
    );
    await client.joinRoom(roomId);
    await until("the greeting", () => listEvents(roomId).some((event) => event.isEncrypted()));
    await until("the agent's keys", () => crypto.userHasCrossSigningKeys(user));
    return roomId;
  },

  // The agent's reply as the app shows it. Shield 0 is none.
  async ask(roomId, body) {
    const { event_id: asked } = await client.sendMessage(roomId, { msgtype: "m.text", body });
    const isAnswer = (event) =>
      event.isDecryptionFailure() || event.getContent().body?.includes(body);
    const reply = await until("a reply", () => {
      const events = listEvents(roomId);
      const position = events.findIndex((event) => event.getId() === asked);
      return position >= 0 && events.slice(position + 1).find(isAnswer);
    });
    if (reply.isDecryptionFailure()) return "unreadable";
    return { shield: (await crypto.getEncryptionInfoForEvent(reply)).shieldColour };
  },

  async see(roomId, text) {
    await until(text, () => listEvents(roomId).some((one) => one.getContent().body?.includes(text)));
  },

  async hasIdentityChanged(user) {
    return (await crypto.getUserVerificationStatus(user)).needsUserApproval;
  },

  async verifyInRoom(user, roomId) {
    return waitForCancel(await crypto.requestVerificationDM(user, roomId));
  },

  async verifyDevice(user, prefix) {
    const device = await until("the device", async () => {
      const devices = (await crypto.getUserDeviceInfo([user])).get(user);
      return [...devices.keys()].find((id) => id.startsWith(prefix));
    });
    return waitForCancel(await crypto.requestDeviceVerification(user, device));
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [action, ...values] = JSON.parse(line);
  process.stdout.write(`${JSON.stringify((await actions[action](...values)) ?? null)}\n`);
}
process.exit(0);
