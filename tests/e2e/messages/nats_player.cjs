// Plays a script of test_nats_clients.py with the JavaScript client of NATS, as `play` there does with the Python one.
// Reads the ports and the steps from standard input, and prints what was delivered.

const { Buffer } = require("node:buffer");
const { readFileSync } = require("node:fs");
const { connect, headers, RequestError } = require("@nats-io/transport-node");

async function play({ ports, steps, deaf, patience }) {
  const timeout = patience * 1000;
  const clients = [];
  for (const [number, port] of ports.entries()) {
    const client = await connect({ servers: `127.0.0.1:${port}`, reconnect: false, noEcho: number === deaf });
    client.subscribe(`barrier.${number}`, { callback: (_error, message) => message.respond() });
    await client.flush();
    clients.push(client);
  }
  const barrier = async (from) => {
    await from.flush();
    for (const [number, client] of clients.entries()) {
      if (client !== from) await from.request(`barrier.${number}`, "", { timeout });
    }
  };
  const delivered = {};
  const answers = [];
  const subscriptions = new Map();
  for (const step of steps) {
    const client = clients[step.client];
    if (step.kind === "subscribe") {
      const callback = (error, message) => {
        if (error) throw error;
        const fields = Object.fromEntries((message.headers?.keys() ?? []).map((name) => [name, message.headers.get(name)]));
        (delivered[step.group || step.name] ??= []).push([message.subject, Buffer.from(message.data).toString("hex"), fields]);
        if (message.reply) message.respond(Uint8Array.from(message.data).reverse());
      };
      subscriptions.set(step.name, client.subscribe(step.subject, { queue: step.group || undefined, callback }));
      await client.flush();
    } else if (step.kind === "unsubscribe") {
      subscriptions.get(step.name).unsubscribe(step.most || undefined);
      client.subscribe("barrier.unused", { callback: () => {} }).unsubscribe();
      await client.flush();
    } else {
      const options = {};
      for (const [name, value] of Object.entries(step.headers)) (options.headers ??= headers()).set(name, value);
      const payload = Buffer.from(step.payload, "hex");
      if (step.kind === "publish") {
        client.publish(step.subject, payload, options);
      } else {
        try {
          answers.push(Buffer.from((await client.request(step.subject, payload, { ...options, timeout })).data).toString("hex"));
        } catch (error) {
          if (!(error instanceof RequestError && error.isNoResponders())) throw error;
          answers.push(null);
        }
      }
      await barrier(client);
    }
  }
  for (const client of clients) await barrier(client);
  const arrived = clients.reduce((sum, client) => sum + client.stats().inMsgs, 0);
  for (const client of clients) await client.close();
  return { delivered, answers, arrived };
}

play(JSON.parse(readFileSync(0, "utf8"))).then((outcome) => console.log(JSON.stringify(outcome)));
