// Right and wrong uses of the types in contracts.ts. This file is compiled and never run.

import { client, Connection, QmeshError, type CallOptions } from "@qmesh/client";
import type { CallOptions as WrittenOptions, Post, ShopCart, ShopCart_ } from "./contracts.js";

const cart = client<ShopCart>("shop.Cart");
const item = { id: 1n, "item-size": 'X "L"', picture: new Uint8Array(), stock: { 7: 2n } } as const;

export const options: Required<CallOptions> = {} as Required<WrittenOptions>;
export const sameOptions: Required<WrittenOptions> = options;
export const count: bigint = await cart.addItem({ item }, { signal: AbortSignal.timeout(5), timeout: 5 });
export const total: bigint = await cart.total();
export const imported: ([number, boolean] | null)[] = await cart.import({}, [item]);
export const anything: unknown = await client<ShopCart_>("shop_cart", new Connection({ token: async () => "" })).Then({ item: "Small" });
export const picture: Uint8Array = (await client<Post>("Post").new({ stamps: [{}] })).stamps[0].picture;
await cart.forget({ tree: { children: [{ children: [] }] } });

async function* prices() {
  yield 1n;
}
for await (const price of cart.convert({ rate: 1.5 }, prices())) price satisfies bigint | number[];
for await (const event of cart.watch({ since: 0 })) {
  if (event.type === "Added") event.item.picture satisfies Uint8Array | null | undefined;
  // @ts-expect-error: only one variant has an item
  else event.item;
}

export function left(failure: QmeshError<ShopCart.CartError>): bigint | undefined {
  return failure.outcome === "answered" && failure.error !== "Full" ? failure.error?.SoldOut.left : undefined;
}

// @ts-expect-error: 64 bits are a bigint
cart.addItem({ item: { ...item, id: 1 } });
// @ts-expect-error: bytes are no text
cart.addItem({ item: { ...item, picture: "AA==" } });
// @ts-expect-error: no such variant
cart.addItem({ item: { ...item, "item-size": "Large" } });
// @ts-expect-error: a parameter is missing
cart.addItem({ note: "gift" });
// @ts-expect-error: the method has no parameters
cart.total({ user: "ada" });
// @ts-expect-error: the stream is missing
cart.convert({ rate: 1 });
// @ts-expect-error: the items have another type
cart.convert({ rate: 1 }, ["1"]);
// @ts-expect-error: an answer is no stream
for await (const _ of cart.total());
// @ts-expect-error: the method is for Rust only
cart.secret();
// @ts-expect-error: no such option
cart.total({}, { retries: 1 });
