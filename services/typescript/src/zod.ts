// Schemas that zod lacks.

import { z } from "zod";

/** Bytes. Handlers and clients get a `Uint8Array`, and the gateway's JSON has them in base64. */
export function bytes(): z.ZodCustom<Uint8Array, Uint8Array> {
  return z.instanceof(Uint8Array);
}
