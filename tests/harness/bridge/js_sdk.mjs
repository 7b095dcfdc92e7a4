// Load matrix-js-sdk so that standard output stays free for results.
import { setTimeout as pause } from "node:timers/promises";

// Node 20 lacks this.
Promise.withResolvers ??= () => {
  let resolve, reject;
  const promise = new Promise((...both) => ([resolve, reject] = both));
  return { promise, resolve, reject };
};
console.log = console.debug = console.info = console.trace = () => {};
export const { createClient } = await import("matrix-js-sdk");
const { OnlySignedDevicesIsolationMode } = await import("matrix-js-sdk/lib/crypto-api/index.js");

export async function until(what, find) {
  for (const deadline = Date.now() + 60_000; Date.now() < deadline; await pause(50)) {
    const found = await find();
    if (found) return found;
  }
  throw new Error(`timed out waiting for ${what}`);
}

export function connect(baseUrl, login) {
  const { user_id: userId, device_id: deviceId, access_token: accessToken } = login;
  return createClient({ baseUrl, userId, deviceId, accessToken });
}

// What Element does at a first login. A strict client excludes unsigned devices.
export async function setUpEncryption(client, { isStrict }) {
  await client.initRustCrypto({ useIndexedDB: false });
  await client.startClient();
  const crypto = client.getCrypto();
  await crypto.bootstrapCrossSigning({ authUploadDeviceSigningKeys: (request) => request(null) });
  if (isStrict) crypto.setDeviceIsolationMode(new OnlySignedDevicesIsolationMode());
  return crypto;
}
