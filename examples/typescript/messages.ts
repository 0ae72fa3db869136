// Invoices go through a mailbox, are counted in a map, and are announced on a topic.

import { consume, map, publish, send, StatusError, subscribe } from "@qmesh/node";
import { z } from "zod";

const Invoice = z.object({ customer: z.string(), cents: z.int32() });

export async function bill(order: string, customer: string, cents: number) {
  await send("billing", { customer, cents }, { id: order, key: customer });
}

export function startBilling() {
  return consume("billing", async (message) => {
    const invoice = Invoice.safeParse(message.json());
    if (!invoice.success) throw new StatusError("INVALID_ARGUMENT", "this is no invoice");
    const { customer, cents } = invoice.data;
    await map<number>("revenue").add(customer, cents, { idempotencyKey: message.id });
    await publish("invoices.paid", customer);
  });
}

export function onPayment(notify: (customer: string) => void) {
  return subscribe("invoices.*", (message) => notify(message.text()));
}
