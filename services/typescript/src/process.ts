// The global `process`. Importing node:process would open standard input, and so make a program's blocking reads fail.

export const { process } = globalThis;
