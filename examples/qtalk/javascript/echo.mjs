// Calls echo.Echo.
import { argv } from "node:process";
import { dial } from "./qtalk.mjs";

const session = await dial(argv[2] ?? "ws://127.0.0.1:7001");
console.log(await session.call("echo.Echo.Say", "hello"));
await session.call("echo.Echo.Fail", "no pears").catch((error) => console.log("error:", error.message));

const stream = await session.stream("echo.Echo.Repeat");
await stream.send("one", "two");
stream.closeWrite();
for await (const text of stream) console.log(text);
session.close();
