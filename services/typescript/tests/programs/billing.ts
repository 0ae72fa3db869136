// Runs the guide's consumer. With `dies`, it is killed after its call has taken effect, and before it acknowledges.

import { Buffer } from "node:buffer";
import { Socket } from "node:net";
import process from "node:process";

const { startBilling } = await import(new URL("../../../../examples/typescript/messages.js", import.meta.url).href);

if (process.argv.includes("dies")) {
  const { write } = Socket.prototype;
  Socket.prototype.write = function (this: Socket, ...args: any[]) {
    if (Buffer.from(args[0]).includes("invoices.paid")) process.kill(process.pid, "SIGKILL");
    return Reflect.apply(write, this, args);
  };
}
await startBilling();
