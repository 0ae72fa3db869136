// What examples/qtalk uses of Node.js.
declare module "node:process" {
  export const argv: string[];
}
