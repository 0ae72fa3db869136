// Runs the cases of test_nats_faults.py with the JavaScript client of NATS, and prints their outcomes.
// Reads the two ports and the subjects from standard input.

const { Buffer } = require("node:buffer");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const { connect } = require("@nats-io/transport-node");

const { ports, odd, long, many, patience } = JSON.parse(readFileSync(0, "utf8"));
const timeout = patience * 1000;
const open = (port) => connect({ servers: `127.0.0.1:${port}`, reconnectTimeWait: 50, reconnectJitter: 0 });
const answer = { callback: (_error, message) => message.respond() };

async function until(isDone) {
  for (const end = Date.now() + timeout; !isDone() && Date.now() < end; ) await new Promise((wake) => setTimeout(wake, 10));
}

async function group(here, there, subject, stays, leave) {
  const taken = [];
  const callback = (_error, message) => taken.push(message.string());
  stays.subscribe(subject, { queue: "workers", callback });
  const members = Array.from({ length: 10 }, () => there.subscribe(subject, { queue: "workers", callback, max: leave ? undefined : 1 }));
  await Promise.all([there.flush(), stays.flush()]);
  const leaving = [];
  for (let number = 0; number < 100; number++) {
    here.publish(subject, `${number}`);
    if (leave && number % 10 === 5) {
      await here.flush();
      leaving.push(members.pop().drain());
    }
  }
  await Promise.all(leaving);
  await until(() => taken.length >= 100);
  return [taken.length, new Set(taken).size];
}

const cases = {
  async odd_subjects(here, there) {
    there.subscribe("alive", answer);
    await there.flush();
    for (const subject of odd) here.publish(subject);
    await here.request("alive", "", { timeout });
    return here.stats().inMsgs;
  },
  async long_subjects(here, there) {
    for (const subject of long) there.subscribe(subject, answer);
    await there.flush();
    return (await Promise.all(long.map((subject) => here.request(subject, "", { timeout })))).length;
  },
  async many_subscriptions(here, there) {
    let taken = 0;
    for (let number = 0; number < many; number++) there.subscribe(`many.${number}`, { callback: () => taken++ });
    await there.flush();
    for (let number = 0; number < many; number++) here.publish(`many.${number}`);
    await until(() => taken >= many);
    return taken;
  },
  maximum_beside: (here, there) => group(here, there, "js.beside", there, false),
  maximum_elsewhere: (here, there) => group(here, there, "js.elsewhere", here, false),
  drain: (here, there) => group(here, there, "js.drain", here, true),
  async slow_consumer(_here, there) {
    const slow = await open(ports[1]);
    slow.subscribe("js.flood", { callback: () => {} });
    await slow.flush();
    const { socket } = slow.protocol.transport;
    socket.pause();
    const payload = Buffer.alloc(1_000_000);
    for (let number = 0; number < 100; number++) there.publish("js.flood", payload);
    await there.flush();
    const closed = once(socket, "close").catch(() => {});
    socket.resume();
    await closed;
    await until(() => slow.protocol.connected && slow.protocol.transport.socket !== socket);
    await slow.flush();
    await slow.close();
    return "reconnected";
  },
  async info(here) {
    const other = await open(ports[0]);
    const outcome = [here.info.client_ip, other.info.client_id > here.info.client_id];
    await other.close();
    return outcome;
  },
};

async function main() {
  const outcomes = {};
  for (const [name, run] of Object.entries(cases)) {
    const clients = await Promise.all(ports.map(open));
    outcomes[name] = await run(...clients);
    await Promise.all(clients.map((client) => client.close()));
  }
  console.log(JSON.stringify(outcomes));
}

main();
