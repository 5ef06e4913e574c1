// Answers a number with the count of all numbers, once a timer has fired and a child has ended. OpenSSL and zlib, which select
// their code by CPUID, must give the same results as at the start.
const assert = require("node:assert");
const { execFile } = require("node:child_process");
const { createCipheriv, createHash, randomBytes } = require("node:crypto");
const { createServer } = require("node:net");
const { createInterface } = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const { promisify } = require("node:util");
const { gzip } = require("node:zlib");

const [key, nonce, sample] = [32, 12, 65536].map((size) => randomBytes(size));

async function digest() {
  const packed = await promisify(gzip)(sample);
  return createHash("sha256").update(createCipheriv("aes-256-gcm", key, nonce).update(packed)).digest("hex");
}

const first = digest();
const numbers = new Set();

createServer(async (socket) => {
  for await (const line of createInterface({ input: socket })) {
    await setTimeout(5);
    assert.strictEqual(await digest(), await first);
    numbers.add((await promisify(execFile)("echo", [line])).stdout);
    socket.write(`${numbers.size}\n`);
  }
}).listen(7000);
