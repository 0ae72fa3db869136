// The contracts of a small shop. Services and their callers both import them.

import { contract } from "@qmesh/node";
import { z } from "zod";

export const Prices = contract("shop.Prices", {
  quote: {
    docs: "Returns the price of an article in cents.",
    input: z.object({ sku: z.string(), count: z.int32().min(1).default(1) }),
    output: z.int32(),
    reads: true,
    idempotent: true,
  },
  list: { download: z.object({ sku: z.string(), cents: z.int32() }), reads: true },
  update: { upload: z.object({ sku: z.string(), cents: z.int32() }), output: z.int32() },
});

export const Cart = contract("shop.Cart", {
  add: { input: z.object({ sku: z.string() }), output: z.int32() },
  total: { output: z.int32(), reads: true },
});

export const Stock = contract("shop.Stock", {
  reserve: { input: z.object({ count: z.int32() }) },
  reserved: { output: z.int32(), reads: true },
});
