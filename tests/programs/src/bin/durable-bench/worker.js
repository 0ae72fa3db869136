// @ts-check
// The counter as a Durable Object. Its output gate holds the response until the write is synced.

/** @typedef {{ get(name: string): number | undefined, put(name: string, value: number): void }} Values */
/** @typedef {{ getByName(name: string | null): { fetch(url: string): Promise<Response> } }} Objects */

export class Counter {
  /** @param {{ storage: { kv: Values } }} state */
  constructor(state) {
    this.values = state.storage.kv;
    this.count = this.values.get("count") ?? 0;
  }

  fetch() {
    this.values.put("count", ++this.count);
    return new Response(String(this.count));
  }
}

export default {
  /**
   * @param {Request} request
   * @param {{ COUNTERS: Objects }} env
   */
  async fetch(request, env) {
    await request.text();
    return env.COUNTERS.getByName(request.headers.get("qmesh-key")).fetch(request.url);
  },
};
