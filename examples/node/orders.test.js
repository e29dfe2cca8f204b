// A shop that writes and ships orders, tested with kafkajs.

const assert = require("node:assert");
const { spawn } = require("node:child_process");
const { createInterface } = require("node:readline");
const { after, before, test } = require("node:test");
const { Kafka, logLevel } = require("kafkajs");

let broker;
let kavka;

before(async () => {
  const { KAVKA_BOOTSTRAP_SERVER, KAVKA_CONTROL_URL } = process.env;
  if (KAVKA_CONTROL_URL) {
    // kavka sweep has started a broker.
    kavka = { bootstrap_servers: KAVKA_BOOTSTRAP_SERVER, control: KAVKA_CONTROL_URL };
    return;
  }
  broker = spawn("kavka", ["serve", "--ephemeral"], { stdio: ["ignore", "pipe", "inherit"] });
  for await (const line of createInterface(broker.stdout)) {
    kavka = JSON.parse(line);
    break;
  }
});

after(() => broker?.kill());

// Sends a request to the control API. A wait that times out fails the test, with the cause.
async function control(path, body) {
  const options = body && { method: "POST", body: JSON.stringify(body) };
  const response = await fetch(kavka.control + path, options);
  const result = await response.json();
  assert.ok(response.ok, `${path}: ${result.error}`);
  return result;
}

function client() {
  return new Kafka({ brokers: [kavka.bootstrap_servers], logLevel: logLevel.NOTHING });
}

async function placeOrder(order) {
  // Without idempotent, a sweep finds that a lost acknowledgement stores the order twice.
  const producer = client().producer({ idempotent: true });
  await producer.connect();
  try {
    await producer.send({ topic: "orders", messages: [{ value: order }] });
  } finally {
    await producer.disconnect(); // an open connection would keep the tests from ending
  }
}

// Resolves once it has shipped enough orders. A set makes a redelivered order harmless.
async function shipOrders(count) {
  const consumer = client().consumer({ groupId: "shipping", maxWaitTimeInMs: 200 });
  const shipped = new Set();
  await consumer.connect();
  await consumer.subscribe({ topic: "paid", fromBeginning: true });
  await new Promise((resolve, reject) => {
    async function eachMessage({ message }) {
      shipped.add(message.value.toString());
      if (shipped.size === count) resolve();
    }
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  return shipped;
}

test("every paid order is shipped", async () => {
  await control("/seed", { paid: ["brush", "paint"] });
  assert.deepStrictEqual(await shipOrders(2), new Set(["brush", "paint"]));
});

test("an order survives a leader change", async () => {
  await control("/topics", { name: "orders" });
  const plan = { api: "Produce", error: "NOT_LEADER_OR_FOLLOWER", times: 1 };
  const { id } = await control("/faults", plan);
  await Promise.all([
    placeOrder("two tins of paint"),
    control(`/faults/${id}?fired=1`),
    control("/records/orders?at_least=1"),
  ]);
  const records = await control("/records/orders");
  assert.deepStrictEqual(records.map((record) => record.value), ["two tins of paint"]);
});
