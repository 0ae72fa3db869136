// The durable entity of the README.

import { contract, Entity, serve } from "@qmesh/node";
import { z } from "zod";

const Book = contract("guests.Book", { sign: { input: z.object({ line: z.string() }), output: z.int() } });

class Guests extends Entity(z.object({ lines: z.array(z.string()).default([]) })) {
  sign({ line }: { line: string }) {
    return this.state.lines.push(line);
  }
}

await serve(Book, Guests);
