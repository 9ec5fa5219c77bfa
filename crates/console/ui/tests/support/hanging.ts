// Starts a hanging transaction: a transactional write that no coordinator knows about. No client library does that.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";

const int = (bytes: number, value: number): Buffer => {
  const buffer = Buffer.alloc(8);
  buffer.writeBigInt64BE(BigInt(value));
  return buffer.subarray(8 - bytes);
};
const text = (value: string): Buffer => Buffer.concat([int(2, value.length), Buffer.from(value)]);
const sized = (...parts: Buffer[]): Buffer => Buffer.concat([int(4, Buffer.concat(parts).length), ...parts]);

function crc32c(bytes: Buffer): number {
  let crc = -1;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  }
  return ~crc;
}

/** The broker must lead partition 0, and have `transaction.partition.verification.enable=false`. */
export async function startHangingTransaction(broker: string, topic: string): Promise<void> {
  const [TRANSACTIONAL, PRODUCER_ID, now] = [0x10, 777_777, int(8, Date.now())];
  const record = Buffer.from([14, 0, 0, 0, 1, 2, "x".charCodeAt(0), 0]);
  const checked = Buffer.concat([
    int(2, TRANSACTIONAL),
    int(4, 0),
    now,
    now,
    int(8, PRODUCER_ID),
    int(2, 0),
    int(4, 0),
    int(4, 1),
    record,
  ]);
  const batch = Buffer.concat([int(8, 0), sized(int(4, -1), int(1, 2), int(4, crc32c(checked)), checked)]);
  // Produce, version 3, with acks=all.
  const header = [int(2, 0), int(2, 3), int(4, 1), text("old-client")];
  const request = sized(
    ...header,
    text("lost"),
    int(2, -1),
    int(4, 30_000),
    int(4, 1),
    text(topic),
    int(4, 1),
    int(4, 0),
    sized(batch),
  );
  const socket = connect(Number(broker.split(":")[1]), "127.0.0.1");
  socket.write(request);
  const [response] = await once(socket, "data");
  socket.destroy();
  assert.equal(response.readInt16BE(22 + topic.length), 0, "the error code of the Produce response");
}
