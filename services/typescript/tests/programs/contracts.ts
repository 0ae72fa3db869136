// The contracts of the worker program.

import { contract, workflow } from "@qmesh/node";
import { z } from "zod";

export const Probe = contract("test.Probe", {
  pid: { output: z.int32(), reads: true },
  /** Answers after a line on standard input. */
  wait: { output: z.string() },
});

export const Counter = contract("test.Counter", {
  add: { output: z.int32() },
  addAndHang: {},
  get: { output: z.int32(), reads: true },
});

export const Handover = workflow("test.Handover", { output: z.array(z.int32()), signals: { go: z.null() } });
